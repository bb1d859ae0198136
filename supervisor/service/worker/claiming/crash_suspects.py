"""Claims a suspect, which is a job that was running with other jobs when its worker died.

    Isolate --> keep the next free slot --> claim one suspect --> hand it over to an extra worker --> Isolated

Without extra workers, the worker instead waits until it is empty, and runs the suspect itself.

Always true: while a suspect runs, nothing else runs in its process. So if that process dies, the suspect is the cause.

Elsewhere: which worker is asked, and when (service/parent/workers/isolation/crash_suspects.py); the lanes of suspects
(core/db/schema/functions/060_settle.sql).
"""

from supervisor.service.wire.messages import Isolated
from supervisor.service.worker.claiming.claim_loop import ClaimLoop
from supervisor.service.worker.running.executor import Executor


async def isolate(executor: Executor, claim_loop: ClaimLoop, *, here: bool) -> Isolated:
    """Have one suspect run alone, *here* or in an extra worker, and return the reply for the parent."""
    try:
        await reserve(executor, empty=here)
        has_claimed = await claim_loop.claim_suspect()
        if executor.jobs.may_start_suspect_here:
            await executor.wait_while(lambda: bool(executor.running))
    finally:
        resume(executor)
        claim_loop.wake()
    return Isolated(has_claimed)


async def reserve(executor: Executor, *, empty: bool) -> None:
    """Start no jobs until `resume`, and wait for a free slot. With *empty*, also wait until nothing runs."""
    jobs = executor.jobs
    jobs.pause_reasons.add("emptying" if empty else "reserving")
    if empty:
        executor.release(jobs.pop_waiting(), "isolation")
    await executor.wait_while(lambda: jobs.slots_used >= jobs.slots or (empty and bool(jobs.running)))
    jobs.may_start_suspect_here = not jobs.running and (empty or jobs.slots == 1)


def resume(executor: Executor) -> None:
    """Let ordinary jobs start again."""
    executor.jobs.pause_reasons -= {"emptying", "reserving"}
    executor.fill_slots()

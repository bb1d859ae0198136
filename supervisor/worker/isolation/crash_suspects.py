"""Claims a suspect, which is a job that was running with other jobs when its worker died.

    Isolate --> keep the next free slot --> claim one suspect --> hand it over to an extra worker --> Isolated

Without extra workers, the worker instead waits until it is empty, and runs the suspect itself.

Always true: while a suspect runs, nothing else runs in its process. So if that process dies, the suspect is the cause.

Elsewhere: which worker is asked, and when (parent/workers/crash_suspects.py); the lanes of suspects
(db/schema/functions/060_settle.sql).
"""

from supervisor.wire.messages import Isolated
from supervisor.worker.claiming.claim_loop import ClaimLoop
from supervisor.worker.running.executor import Executor


async def isolate(executor: Executor, claim_loop: ClaimLoop, *, here: bool) -> Isolated:
    """Have one suspect run alone, *here* or in an extra worker, and return the reply for the parent."""
    try:
        await executor.reserve(empty=here)
        found = await claim_loop.claim_suspect()
        if executor.keeps_suspect:
            await executor.wait_idle()
    finally:
        executor.resume()
        claim_loop.wake()
    return Isolated(found)

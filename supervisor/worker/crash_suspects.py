"""Runs suspects one at a time. A suspect is a job that was running with other jobs when its worker died.

    Isolate from the parent --> release the backlog, wait until nothing runs --> run suspects one at a time,
    for the requested duration --> resume ordinary jobs --> Isolated to the parent

Always true: while a suspect runs, nothing else runs in this process. So if the worker dies, the suspect is the cause.
If the running jobs do not end in time, the worker runs no suspects and continues with ordinary jobs.

Elsewhere: which worker runs suspects, and how often (parent/workers/crash_suspects.py); the lanes of suspects
(db/schema/functions/060_settle.sql).
"""

import time

from supervisor.wire.messages import Isolated
from supervisor.worker.claim_loop import ClaimLoop
from supervisor.worker.executor import Executor


async def isolate(executor: Executor, claim_loop: ClaimLoop, *, patience_s: float, spell_s: float) -> Isolated:
    """Run suspects alone for about *spell_s* seconds, and return the reply for the parent."""
    ran = 0
    try:
        quiet = await executor.make_idle(patience_s)
        until = time.monotonic() + spell_s
        while quiet and await claim_loop.claim_suspect():
            await executor.wait_idle()
            ran += 1
            if time.monotonic() >= until:
                break
    finally:
        executor.resume()
        claim_loop.wake()
    return Isolated(quiet, ran)

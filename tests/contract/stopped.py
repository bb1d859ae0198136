"""What a handler does for a row of tests/support/run_endings.py: it waits to be stopped, and ends as the row says."""

import asyncio
import time

from supervisor import Reject

WRITE = "insert into written values (1)"


def action_of(inputs):
    return f"row:{inputs.stop}:{inputs.was_told:d}:{inputs.has_committed:d}:{inputs.ending}"


def _steps_of(action):
    """The row's steps. A cancellation does not reach a done job, and a transaction cannot begin after a timeout."""
    _, stop, was_told, has_committed, _ = action.split(":")
    waiting, commit = ["wait", *["tell"] * int(was_told)], ["commit"] * int(has_committed)
    return waiting + commit if stop == "cancel" else commit + waiting


def _end(job, name, action):
    match action.rpartition(":")[2]:
        case "raised":
            raise ValueError("a bad item")
        case "rejected":
            raise Reject("not wanted")
        case "restarted":
            job.restart(name=name, action="rest")
        case "restarted_unchanged":
            job.restart(name=name, action=action)


def follow_row(jobs, name, action, transaction, note):
    for step in _steps_of(action):
        if step == "commit":
            with transaction() as conn:
                conn.execute(WRITE)
        elif step == "tell":
            assert all(job.cancelled for job in jobs)
        else:
            note("waiting", name)
            while not all(job.services.run.stop_reason for job in jobs):  # `job.cancelled` would tell the handler
                time.sleep(0.02)
    _end(jobs[0], name, action)


async def follow_row_async(job, name, action, note):
    steps = _steps_of(action)
    for step in steps:
        if step == "commit":
            async with job.transaction() as conn:
                await conn.execute(WRITE)
        elif step == "wait":
            note("waiting", name)
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                if "tell" not in steps:
                    asyncio.current_task().uncancel()
    _end(job, name, action)

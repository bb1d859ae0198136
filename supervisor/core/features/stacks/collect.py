"""Collects the stacks of a run: its handler's, and those of the tasks and threads that work for it.

    a task     works for the run if it has the run's context variables
    a thread   if it has the run's call number, is a branch, was given the run's context, or is awaited by one of these

Always true: this code only reads, and any thread may call it, whether the event loop is running or blocked.

Elsewhere: its callers (worker.py, `Run.stop`); the fallback if C code holds the GIL (worker_socket.py).
"""

import asyncio
import time
from typing import Any, Final, Protocol

from supervisor.core.features.stacks.model import Stack, build_stacks, format_stacks_for_error
from supervisor.core.patches.stacks import ProcessSnapshot, Thread, future_ids_awaited_by, patch, positions_of_task
from supervisor.core.runtime import log
from supervisor.core.runtime.blocking_calls import calls_by_thread

_SNAPSHOT_TTL_S: Final = 0.05

logger = log.get_logger("worker")


class InspectedRun(Protocol):
    """What this module needs of a run."""

    job: Any
    # Identifies the handler's call in stack traces.
    call_number: int
    started: float
    task: Any
    # The task that a synchronous handler's thread is waiting for.
    awaited_task: Any
    batch_runs: Any
    root: Any

    def log_fields(self) -> dict[str, Any]: ...


_census: ProcessSnapshot | None = None


def stacks_of(run: InspectedRun, loop: asyncio.AbstractEventLoop | None, *, since: float) -> list[Stack]:
    """Return the stacks of *run*. A cached snapshot of the threads is reused if taken after *since* (monotonic)."""
    global _census
    if not patch.on:
        return []
    run = run if run.batch_runs is None else run.batch_runs[0]
    census = _census
    if census is None or census.loop is not loop or census.taken_at < max(since, run.started):
        census = _census = ProcessSnapshot(loop)
    tasks = [
        task for reference in census.tasks.get(id(run), ()) if (task := reference()) is not None and not task.done()
    ]
    raw_stacks = [
        (
            "handler" if task in (run.task, run.awaited_task) else "task",
            positions_of_task(task, getattr(_branch(run, task), "coroutine", None)),
        )
        for task in sorted(tasks, key=lambda task: task not in (run.task, run.awaited_task))
    ]
    awaited = {awaited for task in tasks for awaited in future_ids_awaited_by(task)}
    unnumbered = []
    for thread in census.threads:
        if thread.call_number != run.call_number:
            unnumbered += [thread] if thread.call_number is None else []
        elif run.task is None and run.awaited_task is None:
            raw_stacks.insert(0, ("handler", thread.positions))
            awaited |= thread.awaited_ids
    while run_threads := [thread for thread in unnumbered if _thread_works_for(thread, run, awaited)]:
        raw_stacks += [("thread", thread.positions) for thread in run_threads]
        awaited.update(*(thread.awaited_ids for thread in run_threads))
        unnumbered = [thread for thread in unnumbered if thread not in run_threads]
    return build_stacks(raw_stacks)


def last_stack(run: InspectedRun) -> str:
    """Format the stacks of *run* for its error text. Never raises, because the run must be stopped in any case."""
    try:
        loop = asyncio._get_running_loop()
        in_handler = loop is None or asyncio.current_task(loop) is not None
        return format_stacks_for_error(
            stacks_of(run, loop, since=time.monotonic() - (0 if in_handler else _SNAPSHOT_TTL_S))
        )
    except Exception as error:
        logger.warning(
            "job.stack_unread",
            **run.log_fields(),
            reason=repr(error),
            did="stopping the job without recording its stack trace",
        )
        return ""


def _thread_works_for(thread: Thread, run: InspectedRun, awaited: set[int]) -> bool:
    if (call := calls_by_thread.get(thread.ident)) is not None:
        return call.run is run
    branch = _branch(run, thread.ident)
    is_job_branch = branch is not None and branch.tree.job_id == run.job.id
    return is_job_branch or thread.owner_id == id(run) or thread.future_id in awaited or thread.ident in awaited


def _branch(run: InspectedRun, task_or_thread: asyncio.Task[Any] | int) -> Any:
    """The workflow branch that this task or thread executes, if any. Only a run with a `Job` can have branches."""
    root = run.root
    return None if root is None else root.branch_of(task_or_thread)

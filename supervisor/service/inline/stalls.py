"""Tells a person why the job in the foreground does not go on: a lock, or a run beyond its timeout.

The job's locks last as long as its one transaction. So a connection that the handler opens itself can wait for ever,
and PostgreSQL sees no deadlock in that.

Always true: it only looks, on a connection of its own, which it opens once the job has taken a second.

Elsewhere: running the job (foreground.py).
"""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from supervisor.core.adapters.psycopg import PsycopgAdapter, conninfo_of
from supervisor.core.db.queries import foreground as foreground_sql
from supervisor.core.db.queries import operator as operator_sql
from supervisor.core.db.queries.foreground import LockWait
from supervisor.core.model.job_timeout import effective_timeout
from supervisor.core.patches.stacks import in_debugger
from supervisor.core.runtime.formatting import first_line, format_duration
from supervisor.errors import SupervisorError
from supervisor.service.worker.state.run import Run

_POLL_S: Final = 1.0


def describe_overdue_run(run: Run, until: float) -> str | None:
    """A line about a run that a worker would have stopped before *until*."""
    limit_s = effective_timeout(run.job.timeout_s, run.handler, run.job.headers)
    if limit_s is None or until - run.started <= limit_s:
        return None
    return (
        f"{run.job.kind} has taken {format_duration(until - run.started)}: "
        f"a worker would have stopped it after {limit_s:g} s"
    )


@contextmanager
def reporting_stalls(
    driver: Any, schema: str, current_run: Callable[[], Run | None], report: Callable[[str], None]
) -> Iterator[None]:
    """Watch the transaction of the psycopg connection *driver*, and the *current_run*. Each stall is told once."""
    address = conninfo_of(driver)
    pid = PsycopgAdapter(driver).run(foreground_sql.get_backend_pid())
    finished = threading.Event()

    def poll(adapter: PsycopgAdapter) -> None:
        already_reported: set[object] = set()
        previous_waits: list[LockWait] = []
        while not finished.is_set():
            run = current_run()
            overdue_message = (
                run and run.handler and run.outcome is None and describe_overdue_run(run, time.monotonic())
            )
            if run and overdue_message and run.key not in already_reported and not in_debugger():
                already_reported.add(run.key)
                report(overdue_message)
            waits = adapter.run(foreground_sql.lock_waits(pid))
            for wait in waits:
                if wait in previous_waits and wait not in already_reported:
                    already_reported.add(wait)
                    report(_describe_lock_wait(wait, pid))
            previous_waits = waits
            finished.wait(_POLL_S)

    def watch() -> None:
        if finished.wait(_POLL_S):
            return
        try:
            with operator_sql.connect(address, schema, statement_timeout_s=10.0, connect_timeout_s=10.0) as conn:
                poll(PsycopgAdapter(conn))
        except SupervisorError as error:
            if not finished.is_set():
                report(f"waits for locks are not reported: {error}")

    threading.Thread(target=watch, name="stalls", daemon=True).start()
    try:
        yield
    finally:
        finished.set()


def _describe_lock_wait(wait: LockWait, pid: int) -> str:
    statement = first_line(" ".join(wait.statement.split()), 200)
    if wait.waiter == pid:
        return f"the job waits for a lock of another connection (server process {wait.holder}): {statement}"
    return (
        f"another connection (server process {wait.waiter}) waits for a lock of this job: {statement}. Here the job "
        "keeps its locks until the command ends, so a handler that waits for that connection will hang. If it does, "
        "press Ctrl-C, and make that write in a job.step_transaction()"
    )

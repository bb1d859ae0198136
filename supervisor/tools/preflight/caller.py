"""Checks a release against the jobs that wait: starts the processes that do it, and adds up what they find.

Always true: jobs that no process has reported on are a problem, never a pass. The handlers are imported with the
network only after an import without it has failed, and only if that is allowed.

Elsewhere: the command (tools/cli/check.py).
"""

import json
import os
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import IO, Any, Final

from supervisor.core.db.queries import hash_seed as hash_seed_sql
from supervisor.core.db.queries import operator as operator_sql
from supervisor.core.db.queries import preflight as preflight_sql
from supervisor.core.db.schema.dependents import blocking_objects
from supervisor.core.runtime import hash_seed
from supervisor.core.runtime.package import interpreter
from supervisor.core.runtime.platform.cgroup import usable_cpus
from supervisor.core.runtime.platform.windows import refuse_on_windows
from supervisor.errors import HandlersFailed, SupervisorError
from supervisor.tools.preflight.findings import Findings, Incompatibility
lazy from supervisor.core.settings import Settings

_JOBS_PER_PROCESS: Final = 5000
_MAX_PROCESSES: Final = 4
_MIN_IMPORT_S: Final = 60.0


class CheckFailed(SupervisorError):
    """The check could not be made."""

    def __str__(self) -> str:
        return f"the check could not run: {self.args[0]}"


class _NotImported(Exception):
    """The process has exited or hangs before the end of an import without the network."""


def check(
    url: str,
    settings: Settings,
    wanted: preflight_sql.JobSelection,
    *,
    limit_s: float,
    import_network: bool,
    on_failed_import: Callable[[bool], None],
) -> Findings:
    """Check the handlers of *settings* against the *wanted* jobs, and against the added schedules.

    Args:
        import_network: Whether an import that fails without the network is repeated with it.
        on_failed_import: Called after such a failure, with whether the import is repeated.

    Raises:
        CheckFailed: The calls of handlers cannot be refused, or the jobs cannot be read.
        HandlersFailed, SchemaMissing, DatabaseUnavailable, PlatformUnsupported: As their names say.
    """
    refuse_on_windows("a check of a release")
    deadline = time.monotonic() + limit_s
    schema = settings.schema_
    timeouts = {"statement_timeout_s": settings.statement_timeout_s}
    with operator_sql.connect(
        url, schema, connect_timeout_s=settings.connect_timeout_s, name=settings.database_name, **timeouts
    ) as conn:
        jobs, last_id = preflight_sql.job_count_and_last_id(conn, schema, wanted)
        blocking = blocking_objects(conn, schema)
        environment = {**os.environ, **hash_seed.variables(hash_seed_sql.read(conn, schema))}  # as a worker has it
    if settings.database_name is not None:
        environment["SUPERVISOR_DATABASE_NAME"] = settings.database_name
    # An import may wait forever for the network. Leave time for a second one, but do not give up on a slow import.
    import_deadline = time.monotonic() + max(limit_s / 2, _MIN_IMPORT_S) if import_network else deadline
    count = max(1, min(_MAX_PROCESSES, usable_cpus(), jobs // _JOBS_PER_PROCESS))
    keys = None if settings.payload_keys is None else settings.payload_keys.get_secret_value()
    request = {"url": url, "schema": schema, "handlers": list(settings.modules), "keys": keys, **timeouts}

    def in_processes(count: int, *, network: bool) -> Findings:
        findings, causes = Findings(), []
        for dependent, function in blocking:
            findings.add(
                "database objects", "", Incompatibility("migration", f"{dependent} depends on {schema}.{function}"), []
            )
        with ExitStack() as stack:
            shares = [preflight_sql.Share(number, count, last_id, *wanted) for number in range(count)]
            for process, output in [
                _start(stack, {**request, "share": share, "network": network}, environment) for share in shares
            ]:
                if not network:
                    _wait_for_import(process, output, import_deadline, deadline)
                if (cause := _collect(process, output, deadline, findings)) is not None:
                    causes.append(cause)
        if causes:
            findings.add("jobs", "", Incompatibility("unchecked", causes[0]), [], max(1, jobs - findings.jobs))
        return findings

    def attempt(*, network: bool) -> Findings:
        if count > 1:
            with suppress(HandlersFailed, _NotImported):  # an import that listens on a port works in only one process
                return in_processes(count, network=network)
        return in_processes(1, network=network)

    try:
        return attempt(network=False)
    except (HandlersFailed, _NotImported) as error:
        on_failed_import(import_network)
        if not import_network:
            if isinstance(error, HandlersFailed):
                raise
            raise CheckFailed(
                "the import has ended its process, or this system cannot block the network. Run the check on Linux, "
                "for example in the image that you deploy"
            ) from None
    return attempt(network=True)


def _start(
    stack: ExitStack, request: dict[str, Any], environment: dict[str, str]
) -> tuple[subprocess.Popen[bytes], IO[bytes]]:
    scratch = stack.enter_context(tempfile.TemporaryDirectory(prefix="check-", ignore_cleanup_errors=True))
    output = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - the stack closes it
    command = [interpreter(), "-m", "pg_supervisor.tools.preflight.process"]
    process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, env=environment))
    stack.callback(process.kill)
    assert process.stdin is not None
    process.stdin.write(json.dumps({**request, "scratch": scratch}).encode())
    process.stdin.close()
    return process, output


def _wait_for_import(
    process: subprocess.Popen[bytes], output: IO[bytes], import_deadline: float, deadline: float
) -> None:
    """Raise _NotImported if *process* exits or reaches *import_deadline* without an answer, before *deadline*."""
    with suppress(subprocess.TimeoutExpired):
        process.wait(max(0.0, min(import_deadline, deadline) - time.monotonic()))
    if os.fstat(output.fileno()).st_size == 0 and time.monotonic() < deadline:
        raise _NotImported


def _collect(process: subprocess.Popen[bytes], output: IO[bytes], deadline: float, findings: Findings) -> str | None:
    """Add what *process* finds to *findings*. Return why it has not checked all of its share, if so."""
    try:
        code = process.wait(max(0.0, deadline - time.monotonic()))
        cause = f"the check's process exited with {f'signal {-code}' if code < 0 else f'code {code}'}"
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
        cause = "the check timed out"
    output.seek(0)
    for line in output:
        message = json.loads(line) if line.endswith(b"\n") else {}
        if "problem" in message:
            raise CheckFailed(message["problem"])
        if "import" in message:
            raise HandlersFailed(*message["import"])
        if "done" in message:
            return None
        if message:
            findings.include(message)
    return cause

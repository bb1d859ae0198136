"""Rehearse retries: find out how dead jobs would end, without a trace in the database.

    rehearse(...) --jobs--> a process that runs them in transactions and rolls them back (process.py)
                  <--how each one ended--

Always true: a job that kills the process, or that does not stop in time, is reported as such, and a new process goes on
with the next one.

Elsewhere: the command (tools/cli/trial.py); the dashboard's button (dashboard/trials.py).
"""

import json
import os
import select
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any, Final

from supervisor.core.db.queries import hash_seed as hash_seed_sql
from supervisor.core.db.queries import operator as operator_sql
from supervisor.core.runtime import hash_seed
from supervisor.core.runtime.exit_codes import FAILED
from supervisor.core.runtime.formatting import first_line
from supervisor.core.runtime.package import interpreter
from supervisor.core.runtime.platform.windows import refuse_on_windows
from supervisor.errors import SupervisorError

_START_TIMEOUT_S: Final = 120.0
_UNGUARDED: Final = "This kernel has no Landlock, so their C libraries and subprocesses may have changed files"

ENDS: Final = {
    "done": "would succeed",
    "waits": "would run until a step that waits",
    "partly": "continued after the dry run blocked an operation, so a real run may differ",
    "unknown": "ran without an error, but started subprocesses that the dry run cannot observe",
    "snoozes": "would snooze, so the final outcome is unknown",
    "fails": "would fail again",
    "lacks": "would wait, because a dependency is unavailable",
    "outside": "tried to make a network call, which a dry run blocks",
    "files": "tried to change a file, which a dry run blocks",
    "killed": "crashed the process",
    "stuck": "timed out",
    "no_handler": "could not be run, because no handler was imported for the kind",
    "refused": "could not be run",
    "gone": "skipped, no longer dead",
}
"""The possible outcomes of a dry run and their descriptions, in the order in which they are reported."""
GOOD: Final = ("done", "waits", "gone")
"""The outcomes in ENDS that give no reason to avoid a real retry."""
BLIND_SPOT: Final = "a dry run cannot detect a C library that hides a blocked call, or that sets file modes or times"
"""A line for the report that describes what a dry run cannot detect."""


class RehearsalFailed(SupervisorError):
    """The dry run could not start, so no job was run."""

    exit_code = FAILED

    def __str__(self) -> str:
        return f"the dry run could not start: {self.args[0]}"


@dataclass(frozen=True, slots=True)
class Rehearsed:
    """The result of one job's dry run.

    Attributes:
        id, kind: The job's id and kind.
        error, failure: The error from the run, and the id of the failure group that the error belongs to.
        took_s: The duration of the run in seconds.
        end: The outcome, which is a key of ENDS.
        status: The job's status after the run: done, queued, dead or cancelled.
        calls: The network addresses that the job tried to connect to.
        files: The files that the job tried to change.
        files_guarded: False if the kernel could not prevent C libraries and subprocesses from changing files.
        refusals: The first error with which a library reported an operation that the kernel blocked.
        programs: The subprocesses that the job started.
        written: The files that the job was able to write because they were already open.
        may_call: Whether the job's handler has `rehearse=True`.
    """

    id: int
    kind: str
    end: str
    status: str | None = None
    error: str | None = None
    failure: str | None = None
    calls: list[str] = field(default_factory=list)
    took_s: float = 0.0
    files: list[str] = field(default_factory=list)
    files_guarded: bool = True
    refusals: list[str] = field(default_factory=list)
    programs: list[str] = field(default_factory=list)
    written: list[str] = field(default_factory=list)
    may_call: bool = False

    @property
    def why(self) -> str:
        """The first line of the error, or the operations that the dry run blocked."""
        all_blocked = self.calls + self.files or self.refusals
        blocked = {"outside": self.calls, "files": self.files, "partly": all_blocked, "unknown": self.programs}.get(
            self.end
        )
        if blocked:
            return ", ".join(blocked)
        if self.end == "no_handler":
            return self.kind
        return first_line(self.error) or ""


@dataclass(frozen=True, slots=True)
class Alike:
    """A group of jobs whose dry runs had the same outcome.

    Attributes:
        end: The outcome, which is a key of ENDS.
        count: The number of jobs in the group.
        example: One job from the group.
    """

    end: str
    count: int
    example: Rehearsed

    @property
    def text(self) -> str:
        """A sentence with the number of jobs, their outcome and its cause."""
        why = f": {self.example.why}" if self.example.why and self.end not in GOOD else ""
        risk = "" if self.example.files_guarded else f". {_UNGUARDED}"
        return f"{self.count:,} {ENDS[self.end]}{why} (job {self.example.id}, {self.example.kind}){risk}"

    def document(self) -> dict[str, Any]:
        """Return the group as JSON data."""
        example = {name: value for name, value in asdict(self.example).items() if name != "end"}
        return {"end": self.end, "jobs": self.count, "example": {**example, "why": self.example.why}}


def grouped(found: Iterable[Rehearsed]) -> list[Alike]:
    """Group dry run results by outcome and failure. Within each outcome, the largest groups come first."""
    counts: Counter[tuple[str, str]] = Counter()
    examples: dict[tuple[str, str], Rehearsed] = {}
    for rehearsal in found:
        # A run that lacks a dependency or a handler leaves the job's earlier failure in place.
        failure = None if rehearsal.end in ("lacks", "no_handler") else rehearsal.failure
        key = (
            rehearsal.end,
            (failure or rehearsal.why) if rehearsal.end not in (*GOOD, "files", "partly", "unknown") else "",
        )
        counts[key] += 1
        examples.setdefault(key, rehearsal)
    order = list(ENDS)
    return [
        Alike(key[0], count, examples[key])
        for key, count in sorted(counts.items(), key=lambda item: (order.index(item[0][0]), -item[1]))
    ]


def traces(found: Sequence[Rehearsed]) -> str:
    """Describe the side effects that the dry runs in *found* had, or may have had."""
    written = sorted({path for rehearsal in found for path in rehearsal.written})
    blind_spots = {
        "their subprocesses": any(rehearsal.programs for rehearsal in found),
        "their C libraries": not all(rehearsal.files_guarded for rehearsal in found),
        "handlers with rehearse=True": any(rehearsal.may_call for rehearsal in found),
        "runs that did not finish": any(rehearsal.end in ("killed", "stuck") for rehearsal in found),
    }
    effects = [f"they wrote to files that were already open: {', '.join(written[:5])}"] if written else []
    if unknown := [source for source, applies in blind_spots.items() if applies]:
        effects.append(f"it is unknown what {' and '.join(unknown)} have changed")
    return "; ".join(["their transactions were rolled back", *effects]) if effects else "nothing was changed"


def sample(ids: Sequence[int], count: int) -> list[int]:
    """Return an evenly spaced sample of at most *count* of the *ids*."""
    if len(ids) <= count:
        return list(ids)
    return [ids[number * len(ids) // count] for number in range(count)]


def rehearse(
    url: str,
    schema: str,
    handlers: Sequence[str],
    jobs: Sequence[tuple[int, str]],
    *,
    statement_timeout_s: float,
    after_job: Callable[[], object] = lambda: None,
) -> list[Rehearsed]:
    """Run dead jobs in transactions that are rolled back, and return their outcomes in the same order.

    Args:
        jobs: The jobs to run, as pairs of id and kind.
        handlers: The names of the modules that define the handlers.
        after_job: A function to call after each job.

    Raises:
        RehearsalFailed: The handlers cannot be imported, the database is unreachable, or network calls cannot be
            blocked on this machine.
        PlatformUnsupported: Dry runs are not supported on Windows.
    """
    refuse_on_windows("a dry run (--rehearse)")
    results: dict[int, Rehearsed] = {}
    request = {"url": url, "schema": schema, "handlers": list(handlers), "statement_timeout_s": statement_timeout_s}
    kinds = dict(jobs)
    environment = _environment(url, schema, statement_timeout_s) if jobs else {}
    for may_call in (False, True):
        remaining = [(job_id, kind) for job_id, kind in jobs if job_id not in results]
        need_network: set[int] = set()
        while remaining:
            for report in _run_in_process({**request, "jobs": remaining, "may_call": may_call}, environment):
                if report["end"] == "may call":
                    need_network.add(report["id"])
                else:
                    results[report["id"]] = Rehearsed(**{"kind": kinds[report["id"]], **report})
                    after_job()
            remaining = [
                (job_id, kind) for job_id, kind in remaining if job_id not in results and job_id not in need_network
            ]
    return [results[job_id] for job_id, _ in jobs]


def _environment(url: str, schema: str, statement_timeout_s: float) -> dict[str, str]:
    """The environment of a process that replays jobs as the database's workers do. Raises RehearsalFailed."""
    try:
        with operator_sql.connect(url, schema, statement_timeout_s=statement_timeout_s, connect_timeout_s=10.0) as conn:
            return {**os.environ, **hash_seed.variables(hash_seed_sql.read(conn, schema))}
    except SupervisorError as error:
        raise RehearsalFailed(str(error)) from error


def _run_in_process(request: dict[str, Any], environment: dict[str, str]) -> Iterator[dict[str, Any]]:
    """Start a process for the jobs of *request*, and yield its reports. It may end before the last job."""
    scratch = tempfile.TemporaryDirectory(prefix="rehearsal-", ignore_cleanup_errors=True)
    process = subprocess.Popen(
        [interpreter(), "-m", "pg_supervisor.tools.rehearsal.process"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=environment,
    )
    assert process.stdin is not None
    assert process.stdout is not None
    lines = _LineReader(process.stdout.fileno())
    running_id: int | None = None
    timeout_s = _START_TIMEOUT_S
    has_reported = False
    try:
        process.stdin.write(json.dumps({**request, "scratch": scratch.name}).encode())
        process.stdin.close()
        while line := lines.next(timeout_s):
            report = json.loads(line)
            if "problem" in report and running_id is None:
                raise RehearsalFailed(report["problem"])
            if "problem" in report:
                yield {"id": running_id, "end": "refused", "error": report["problem"]}
                return
            has_reported = True
            if "limit_s" in report:
                running_id, timeout_s = report["id"], report["limit_s"]
            else:
                running_id = None
                yield report
        code = process.wait()
        if running_id is not None:
            exit_status = f"signal {-code}" if code < 0 else f"exit code {code}"
            yield {"id": running_id, "end": "killed", "error": f"its process ended with {exit_status}"}
        elif not has_reported:
            raise RehearsalFailed(f"its process ended with code {code} before the first job")
    except TimeoutError:
        if running_id is None:
            raise RehearsalFailed(f"the handlers were not imported within {_START_TIMEOUT_S:g} s") from None
        yield {"id": running_id, "end": "stuck", "error": f"still running after {timeout_s:g} s"}
    finally:
        process.kill()
        process.wait()
        process.stdout.close()
        scratch.cleanup()


class _LineReader:
    """The lines that come from a pipe."""

    def __init__(self, pipe: int) -> None:
        self._pipe = pipe
        self._data = b""

    def next(self, timeout_s: float) -> bytes:
        """The next line, or b"" at the end. Raises TimeoutError."""
        deadline = time.monotonic() + timeout_s
        while b"\n" not in self._data:
            if not select.select([self._pipe], [], [], max(0.0, deadline - time.monotonic()))[0]:
                raise TimeoutError
            chunk = os.read(self._pipe, 65536)
            if not chunk:
                return b""
            self._data += chunk
        line, _, self._data = self._data.partition(b"\n")
        return line

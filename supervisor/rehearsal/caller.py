"""Rehearse retries: find out how dead jobs would end, without a trace in the database.

    rehearse(...) --jobs--> a process that runs them in transactions and rolls them back (process.py)
                  <--how each one ended--

Always true: a job that kills the process, or that does not stop in time, is reported as such, and a new process goes on
with the next one.

Elsewhere: the command (cli/trial.py); the dashboard's button (dashboard/trials.py).
"""

from __future__ import annotations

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

from supervisor.errors import SupervisorError
from supervisor.runtime.exit_codes import FAILED
from supervisor.runtime.package import interpreter
from supervisor.runtime.platform.windows import refuse_on_windows

_START_S: Final = 120.0
_UNGUARDED: Final = "This kernel has no Landlock, so their C libraries and programs may have changed files"

ENDS: Final = {
    "done": "would be done",
    "waits": "would go on, up to a step that waits",
    "partly": "went on after the rehearsal had refused them something, so a real run may differ",
    "unknown": "got through, but it is unknown what their programs were refused or have changed",
    "snoozes": "would snooze, which says nothing about how they end",
    "fails": "would fail again",
    "lacks": "would wait, because a provider that they need is unavailable",
    "outside": "need a call outside of this database, which a rehearsal refuses",
    "files": "need to change a file, which a rehearsal refuses",
    "killed": "killed their process",
    "stuck": "did not end in time",
    "refused": "could not be rehearsed",
    "gone": "were not dead any more",
}
"""What a rehearsal can say about a job, in the order in which people read it."""
GOOD: Final = ("done", "waits", "gone")
"""The words of ENDS that do not speak against a retry."""
BLIND_SPOT: Final = "a rehearsal cannot see blocked calls that a C library hides, nor file modes or times that it sets"
"""What a rehearsal cannot see, as a line for its report."""


class RehearsalFailed(SupervisorError):
    """The rehearsal could not begin: no job was run."""

    exit_code = FAILED

    def __str__(self) -> str:
        return f"no rehearsal: {self.args[0]}"


@dataclass(frozen=True, slots=True)
class Rehearsed:
    """How one job would end.

    Attributes:
        id, kind: Those of the job.
        error, failure: The error of the run, and the id of the failure under which such errors are grouped.
        took_s: How many seconds the run took.
        end: A word of ENDS.
        status: The job's state after the run: done, queued, dead or cancelled.
        calls: Where it wanted to connect to.
        files: The files that it wanted to change.
        files_guarded: False if the kernel could not keep its C libraries and programs from changing files.
        refusals: The first error by which a library has reported a refusal of the kernel.
        programs: The programs that it has started.
        written: The files that it has written because they were open already.
        may_call: Whether its handler has `rehearse=True`.
        may_write, changed: Whether it could change files, as in release 0.2.0, and those that it has changed.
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
    may_write: bool = False
    changed: list[str] = field(default_factory=list)

    @property
    def why(self) -> str:
        """The first line of the error, or what the rehearsal has refused."""
        partly = self.calls + self.files or self.refusals
        refused = {"outside": self.calls, "files": self.files, "partly": partly, "unknown": self.programs}.get(self.end)
        if refused:
            return ", ".join(refused)
        return (self.error or "").partition("\n")[0][:200]


@dataclass(frozen=True, slots=True)
class Alike:
    """Rehearsed jobs that would end alike, with one of them as an example.

    Attributes:
        end: A word of ENDS.
        count: How many jobs would end so.
        example: One of them.
    """

    end: str
    count: int
    example: Rehearsed

    @property
    def text(self) -> str:
        """How many jobs would end in this way, and why."""
        why = f": {self.example.why}" if self.example.why and self.end not in GOOD else ""
        risk = "" if self.example.files_guarded or self.example.may_write else f". {_UNGUARDED}"
        return f"{self.count:,} {ENDS[self.end]}{why} (job {self.example.id}, {self.example.kind}){risk}"

    def document(self) -> dict[str, Any]:
        """The group as data for programs."""
        example = {name: value for name, value in asdict(self.example).items() if name != "end"}
        return {"end": self.end, "jobs": self.count, "example": {**example, "why": self.example.why}}


def grouped(found: Iterable[Rehearsed]) -> list[Alike]:
    """Group *found* by end and by failure. Within each end, the largest groups come first."""
    counts: Counter[tuple[str, str]] = Counter()
    examples: dict[tuple[str, str], Rehearsed] = {}
    for one in found:
        failure = None if one.end == "lacks" else one.failure  # such a run leaves the job's earlier failure in place
        key = one.end, (failure or one.why) if one.end not in (*GOOD, "files", "partly", "unknown") else ""
        counts[key] += 1
        examples.setdefault(key, one)
    order = list(ENDS)
    return [
        Alike(key[0], count, examples[key])
        for key, count in sorted(counts.items(), key=lambda item: (order.index(item[0][0]), -item[1]))
    ]


def traces(found: Sequence[Rehearsed]) -> str:
    """What the rehearsal of *found* has changed, or may have changed."""
    written = sorted({path for one in found for path in one.written})
    doubts = {
        "their programs": any(one.programs for one in found),
        "their C libraries": not all(one.files_guarded for one in found),
        "handlers with rehearse=True": any(one.may_call for one in found),
        "runs that did not end": any(one.end in ("killed", "stuck") for one in found),
    }
    said = [f"files that were open already were written: {', '.join(written[:5])}"] if written else []
    if changed := sorted({path for one in found for path in one.changed}):
        said.append(f"files were changed: {', '.join(changed[:5])}")
    if unknown := [who for who, applies in doubts.items() if applies]:
        said.append(f"it is unknown what {' and '.join(unknown)} have changed")
    return "; ".join(["their transactions were rolled back", *said]) if said else "nothing was changed"


def sample(ids: Sequence[int], count: int) -> list[int]:
    """At most *count* of *ids*, spread evenly."""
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
    """Run *jobs* (id and kind) in transactions that are rolled back. Return how each would end, in their order.

    Args:
        handlers: The modules with the handlers.
        after_job: Called after each job.

    Raises:
        RehearsalFailed: The handlers cannot be imported, the database cannot be reached, or calls cannot be refused.
        PlatformUnsupported: This is Windows.
    """
    refuse_on_windows("a rehearsal")
    found: dict[int, Rehearsed] = {}
    asked = {"url": url, "schema": schema, "handlers": list(handlers), "statement_timeout_s": statement_timeout_s}
    kinds = dict(jobs)
    for may_call in (False, True):
        left = [(job_id, kind) for job_id, kind in jobs if job_id not in found]
        allowed: set[int] = set()
        while left:
            for answer in _answers({**asked, "jobs": left, "may_call": may_call}):
                if answer["end"] == "may call":
                    allowed.add(answer["id"])
                else:
                    found[answer["id"]] = Rehearsed(**{"kind": kinds[answer["id"]], **answer})
                    after_job()
            left = [(job_id, kind) for job_id, kind in left if job_id not in found and job_id not in allowed]
    return [found[job_id] for job_id, _ in jobs]


def _answers(asked: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Start a process for the jobs of *asked*, and yield its reports. It may end before the last job."""
    scratch = tempfile.TemporaryDirectory(prefix="rehearsal-", ignore_cleanup_errors=True)
    process = subprocess.Popen(
        [interpreter(), "-m", "pg_supervisor.rehearsal.process"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    assert process.stdin is not None
    assert process.stdout is not None
    lines = _Lines(process.stdout.fileno())
    running: int | None = None
    patience_s = _START_S
    begun = False
    try:
        process.stdin.write(json.dumps({**asked, "scratch": scratch.name}).encode())
        process.stdin.close()
        while line := lines.next(patience_s):
            answer = json.loads(line)
            if "problem" in answer and running is None:
                raise RehearsalFailed(answer["problem"])
            if "problem" in answer:
                yield {"id": running, "end": "refused", "error": answer["problem"]}
                return
            begun = True
            if "limit_s" in answer:
                running, patience_s = answer["id"], answer["limit_s"]
            else:
                running = None
                yield answer
        code = process.wait()
        if running is not None:
            how = f"signal {-code}" if code < 0 else f"exit code {code}"
            yield {"id": running, "end": "killed", "error": f"its process ended with {how}"}
        elif not begun:
            raise RehearsalFailed(f"its process ended with code {code} before the first job")
    except TimeoutError:
        if running is None:
            raise RehearsalFailed(f"the handlers were not imported within {_START_S:g} s") from None
        yield {"id": running, "end": "stuck", "error": f"still running after {patience_s:g} s"}
    finally:
        process.kill()
        process.wait()
        process.stdout.close()
        scratch.cleanup()


class _Lines:
    """The lines that come from a pipe."""

    def __init__(self, pipe: int) -> None:
        self._pipe = pipe
        self._data = b""

    def next(self, patience_s: float) -> bytes:
        """The next line, or b"" at the end. Raises TimeoutError."""
        until = time.monotonic() + patience_s
        while b"\n" not in self._data:
            if not select.select([self._pipe], [], [], max(0.0, until - time.monotonic()))[0]:
                raise TimeoutError
            more = os.read(self._pipe, 65536)
            if not more:
                return b""
            self._data += more
        line, _, self._data = self._data.partition(b"\n")
        return line

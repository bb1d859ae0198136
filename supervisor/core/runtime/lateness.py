"""Tracks when each periodic task (*part*) of a process last succeeded, and how long it has been failing.

    at rest --begin--> trying --done--> at rest
                          '--failed--> still trying, since the first begin

Always true: a part that is waiting for its next round is never late, however long it waits. One quick failure does not
make it late, because the retry may be scheduled much later. Only the event loop writes here; any thread may read.

Elsewhere: what runs a supervisor's parts (service/parent/periodic.py); which of them affect readiness
(service/parent/health.py, outbox/standalone.py).
"""

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final, NamedTuple

from supervisor.core.runtime.database_faults import fault_of, with_cause

_MIN_FAILURES: Final = 2
_SLOW_ROUND_S: Final = 5.0  # a round that fails after this long counts as two quick failures


class LatenessLimit(NamedTuple):
    """How long a part may try without success before the process is not ready."""

    seconds: float
    problem: str
    """The problem, as a clause without the duration: "the database has not answered"."""
    hint: str = ""
    """Where to look if the database has reported no error."""


@dataclass(slots=True)
class _Part:
    succeeded_at: float
    trying_since: float | None = None
    running: int = 0
    failures: int = 0
    fault: str = ""


class Lateness:
    """The recurring parts of one process. *limits* has an entry for each part that readiness depends on."""

    def __init__(self, limits: Mapping[str, LatenessLimit], *, now: Callable[[], float] = time.monotonic) -> None:
        self._limits = limits
        self._now = now
        self._parts: dict[str, _Part] = {}

    def _part(self, name: str) -> _Part:
        part = self._parts.get(name)
        if part is None:
            part = _Part(self._now())
            self._parts = {**self._parts, name: part}  # copy on write: another thread may be reading
        return part

    def begin(self, name: str) -> None:
        """Note that a round of this part begins."""
        part = self._part(name)
        part.running += 1
        if part.trying_since is None:
            part.trying_since = self._now()

    def done(self, name: str) -> None:
        """Note that the round succeeded."""
        part = self._part(name)
        part.running -= 1
        part.failures, part.fault = 0, ""
        part.succeeded_at = self._now()
        part.trying_since = part.succeeded_at if part.running else None

    def progressed(self, name: str) -> None:
        """Note progress in a round that may take long: the part is not late while it makes progress."""
        part = self._part(name)
        part.failures = 0
        part.succeeded_at = part.trying_since = self._now()

    def failed(self, name: str) -> None:
        """Note that the round failed."""
        part = self._part(name)
        part.running -= 1
        was_slow = self._now() - (part.trying_since or self._now()) > _SLOW_ROUND_S
        part.failures = max(part.failures + 1, _MIN_FAILURES if was_slow else 0)

    @contextmanager
    def round(self, name: str) -> Iterator[None]:
        """One round of this part: it succeeded unless the block raises."""
        self.begin(name)
        try:
            yield
        except BaseException as error:
            self._part(name).fault = fault_of(error)
            self.failed(name)
            raise
        self.done(name)

    def observe(self, name: str, ok: bool, since: float | None = None, fault: str = "") -> None:
        """Record the state of a part that is observed from outside.

        Args:
            ok: Whether the part works.
            since: When it began to fail, in monotonic seconds. None means at the first call that reported it.
            fault: The database's error, if that is the cause (database_faults.py).
        """
        part = self._part(name)
        part.fault = fault
        if ok:
            part.failures, part.trying_since, part.succeeded_at = 0, None, self._now()
        else:
            part.failures = _MIN_FAILURES
            part.trying_since = since if since is not None else part.trying_since or self._now()

    def since_success(self) -> dict[str, float]:
        """Seconds since each part last succeeded; for one that never did, since it was first noted."""
        now = self._now()
        return {name: max(0.0, now - part.succeeded_at) for name, part in self._parts.items()}

    def seconds_trying(self) -> dict[str, float]:
        """Seconds for which each part has been trying without success; 0 for a part between rounds."""
        now = self._now()
        durations = {}
        for name, part in self._parts.items():
            since = part.trying_since
            is_trying = part.running or part.failures >= _MIN_FAILURES
            durations[name] = max(0.0, now - since) if since is not None and is_trying else 0.0
        return durations

    def reasons(self) -> list[str]:
        """Why the process is not ready, with numbers; empty while no part is past its limit."""
        trying = self.seconds_trying()
        return [
            _reason(limit, trying[name], self._parts[name].fault)
            for name, limit in self._limits.items()
            if trying.get(name, 0.0) > limit.seconds
        ]


def _reason(limit: LatenessLimit, trying_s: float, fault: str) -> str:
    hint = f" ({limit.hint})" if limit.hint and not fault else ""
    return with_cause(f"{limit.problem}{hint} for {trying_s:.0f} s (limit: {limit.seconds:g} s)", fault)

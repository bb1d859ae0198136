"""Remembers which kinds have had a worker killed. Their jobs run apart from other kinds.

    a timeout kills a worker, or a crash is counted --> quarantine --the period passes without another kill,
                                                                     and a run has ended since--> released

A kind that hangs once a night must not be released only because time has passed, hence the run. The period doubles each
time that a released kind is quarantined again, up to a day. An operator ends a quarantine by making its row expire.

A SIGKILL from outside says little about the jobs that were running, which are *blamed*. Once they have all succeeded,
their kind is *acquitted*: it is released at once, and its next period does not double. That does not apply to a kill
within the period of an earlier one, or to any other crash, because a segfault can be intermittent.

Always true: only a kill extends a quarantine. A supervisor adopts a stored quarantine only before it has expired.

Elsewhere: where these jobs run (extra_workers.py); storing them (shared_quarantine.py).
"""

import shlex
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from supervisor.core.db.queries.isolation import StoredQuarantine
from supervisor.core.metrics import bounded_label, metrics, register_labels
from supervisor.core.runtime.callbacks import Callbacks
from supervisor.core.runtime.log import get_logger
from supervisor.service.wire.scoreboard_layout import scoreboard_kind

_MAX_PERIOD_S: Final = 86400.0

log = get_logger("fleet")


@dataclass(slots=True)
class Term:
    """The quarantine that follows one kill. *expires_at* is that of its row, once the row has been read."""

    cause: str
    period_s: float
    until: float
    has_run: bool = False
    is_stored: bool = False
    expires_at: datetime | None = None
    blamed: Sequence[int] = ()
    is_acquitted: bool = False


class Quarantine:
    """The quarantined kinds of one supervisor. Times are monotonic seconds."""

    def __init__(self, period_s: float) -> None:
        self._period_s = period_s
        self.terms: dict[str, Term] = {}
        self._ended_terms: dict[str, Term] = {}
        self._declared_kinds: tuple[str, ...] = ()
        self.isolated_kinds: set[str] = set()
        """The kinds whose handlers are declared as isolated."""
        self._suspected_kinds: frozenset[str] = frozenset()
        self._suspected_until = 0.0
        self.on_change: Callbacks[[]] = Callbacks()
        """Called when a kind is quarantined or released."""
        self.on_local_change: Callbacks[[]] = Callbacks()
        """Called when something has happened here that other supervisors should know."""

    @property
    def causes(self) -> dict[str, str]:
        """The quarantined kinds, each with the cause of its last kill: timeout or crash."""
        return {kind: term.cause for kind, term in sorted(self.terms.items())}

    def awaits_blamed_jobs(self, now: float) -> bool:
        """Whether the success of some jobs may end a quarantine early."""
        return any(term.blamed and now < term.until for term in self.terms.values())

    def declare(self, kinds: Iterable[str]) -> None:
        """Note the kinds that have handlers, in order to complete the names that a scoreboard has cut."""
        self._declared_kinds = tuple(kinds)

    def note_kill(self, board_kind: str, cause: str, now: float, blamed: Sequence[int] = ()) -> None:
        """Begin or extend the quarantine of the kind that a scoreboard shows as *board_kind*.

        Args:
            blamed: The jobs that were running, if the kill came from outside.
        """
        if cause == "crash":
            self._suspected_kinds = frozenset()  # this kind explains the earlier crashes
        full_names = [declared for declared in self._declared_kinds if scoreboard_kind(declared) == board_kind]
        for kind in full_names or [board_kind]:
            if (term := self.terms.get(kind)) is None:
                period_s = self._period_after(self._ended_terms.pop(kind, None), now)
            else:
                period_s = term.period_s
            remedy = (
                "fix the handler"
                if kind in self.isolated_kinds
                else "fix the handler, or declare it with isolated=True"
            )
            new_term = Term(cause, period_s, now + period_s, blamed=blamed if term is None else ())
            if new_term.blamed:
                remedy = "find what sent the SIGKILL; after a single one, the jobs' success releases the kind"
            self._begin(kind, new_term, remedy, for_s=period_s)
        self.on_local_change()

    def _period_after(self, last_term: Term | None, now: float) -> float:
        if last_term is None or now >= last_term.until + _MAX_PERIOD_S:
            return self._period_s
        factor = 1 if last_term.is_acquitted else 2
        return max(self._period_s, min(factor * last_term.period_s, _MAX_PERIOD_S))

    def merge_row(self, stored: StoredQuarantine, now: float) -> bool:
        """Adopt a row of the table. Return whether it lacks a run that has ended here."""
        kind, until = stored.kind, now + stored.left_s
        term = self.terms.get(kind) or self._ended_terms.get(kind)
        if term is not None and term.is_stored and term.expires_at in (None, stored.expires_at):
            term.expires_at, term.until = stored.expires_at, until
            term.blamed, term.is_acquitted = stored.blamed, stored.is_acquitted
            term.has_run |= stored.has_run
            return term.has_run and not stored.has_run
        new_term = Term(
            stored.cause,
            stored.period_s,
            until,
            stored.has_run,
            True,
            stored.expires_at,
            stored.blamed,
            stored.is_acquitted,
        )
        if kind not in self.terms and stored.left_s <= 0:
            self._ended_terms[kind] = new_term
        elif kind not in self.terms or self.terms[kind].is_stored:  # otherwise a later kill is about to be written
            remedy = f"once the cause is fixed, you can run `supervisor kinds end-quarantine {shlex.quote(kind)}`"
            self._begin(
                kind, new_term, remedy, for_s=round(stored.left_s, 1), reason="another supervisor has quarantined it"
            )
        return False

    def _begin(self, kind: str, term: Term, remedy: str, **log_fields: object) -> None:
        is_new = kind not in self.terms
        self.terms[kind] = term
        if is_new:
            register_labels("kind", [kind])  # no worker may have declared it yet
            metrics().quarantined.labels(bounded_label("kind", kind)).inc()
            self.on_change()  # first, so that the workers have been told by the time of the log line
            log.warning(
                "kind.quarantined",
                kind=kind,
                cause=term.cause,
                **log_fields,
                did="running its jobs apart from other kinds, until they have behaved for this long",
                remedy=remedy,
            )

    def narrow_down_crashing_kind(self, kinds: frozenset[str], now: float) -> str | None:
        """Note a crash in which *kinds* died next to others. Return the only kind that died in the crashes before too.

        Jobs that must not be repeated cannot be run alone to find the cause, and most of them are innocent.
        """
        common = kinds & self._suspected_kinds if now < self._suspected_until else frozenset()
        if len(common) == 1:
            self._suspected_kinds = frozenset()
            return next(iter(common))
        self._suspected_kinds, self._suspected_until = common or kinds, now + _MAX_PERIOD_S
        return None

    def note_run_ended(self, kind: str, job_ids: Iterable[int] = ()) -> None:
        """Note that a run of *kind* has ended, its outcome is stored, and its worker has survived."""
        term = self.terms.get(kind) or self.terms.get(scoreboard_kind(kind))
        if term is not None and (not term.has_run or any(job_id in term.blamed for job_id in job_ids)):
            term.has_run = True
            self.on_local_change()

    def release_recovered_kinds(self, now: float, *, observed: bool) -> None:
        """Release the kinds that have behaved. Unless their runs are *observed*, in extra workers, time is enough."""
        for kind, term in list(self.terms.items()):
            if now >= term.until and (term.has_run or not observed):
                self._ended_terms[kind] = self.terms.pop(kind)
                metrics().quarantined.labels(bounded_label("kind", kind)).dec()
                log.info("kind.released", kind=kind, did="running its jobs in the regular workers again")
                self.on_change()

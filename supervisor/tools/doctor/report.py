"""Findings: what a check found, how bad it is, and what to do.

Always true: the commands of a remedy stand in backquotes, and each can be run as it is. It is either SQL for the owner
of the schema or a superuser, or a command of `supervisor`.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final, NamedTuple


class Level(StrEnum):
    """How bad a finding is.

    ok: as it should be.
    note: worth knowing; nothing is wrong.
    warning: works now, but costs time or safety.
    problem: jobs do not run, or can be lost.
    """

    OK = "ok"
    NOTE = "note"
    WARNING = "warning"
    PROBLEM = "problem"

    @property
    def rank(self) -> int:
        """A number for comparing levels. The worst level has the highest."""
        return _RANKS[self]


_RANKS: Final[Mapping[Level, int]] = {level: rank for rank, level in enumerate(Level)}


class Verdict(NamedTuple):
    """One result of a check. *what* is its message. The runner adds the check's name."""

    level: Level
    what: str
    remedy: str = ""
    is_advice: bool = False
    """Whether it is left out of the exit code."""


def ok(message: str) -> Verdict:
    """A verdict for what is as it should be."""
    return Verdict(Level.OK, message)


def note(message: str, remedy: str = "", *, is_advice: bool = False) -> Verdict:
    """A verdict for what is worth knowing, although nothing is wrong."""
    return Verdict(Level.NOTE, message, remedy, is_advice)


def warning(message: str, remedy: str) -> Verdict:
    """A verdict for what works now, but costs time or safety."""
    return Verdict(Level.WARNING, message, remedy)


def problem(message: str, remedy: str) -> Verdict:
    """A verdict for what stops jobs from running, or can lose them."""
    return Verdict(Level.PROBLEM, message, remedy)


@dataclass(frozen=True, slots=True)
class Finding:
    """One finding of one check. *what* is its message. *remedy* is empty if there is nothing to do."""

    check: str
    level: Level
    what: str
    remedy: str = ""
    is_advice: bool = False


@dataclass(frozen=True, slots=True)
class Report:
    """All findings, in the order of the checks. *skipped* names the checks that did not run."""

    findings: tuple[Finding, ...]
    skipped: tuple[str, ...] = ()

    @property
    def worst(self) -> Level:
        """The level of the worst finding that counts for the exit code."""
        levels = (finding.level for finding in self.findings if not finding.is_advice)
        return max(levels, key=lambda level: level.rank, default=Level.OK)

    def at_least(self, level: Level) -> tuple[Finding, ...]:
        """The findings of *level* and of worse levels, the worst first."""
        findings = [finding for finding in self.findings if finding.level.rank >= level.rank]
        return tuple(sorted(findings, key=lambda finding: -finding.level.rank))

    def counts(self) -> dict[str, int]:
        """The number of findings of each level."""
        return {str(level): sum(finding.level is level for finding in self.findings) for level in Level}

    def document(self) -> dict[str, Any]:
        """The report as JSON data."""
        return {
            "worst": str(self.worst),
            "counts": self.counts(),
            "findings": [
                {"check": finding.check, "level": str(finding.level), "what": finding.what, "remedy": finding.remedy}
                for finding in self.findings
            ],
            "skipped": list(self.skipped),
        }

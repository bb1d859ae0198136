"""One row of the allow-list: what happens to a feature of Celery, and when `supervisor check` reports it."""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

# The rules of preflight/findings.py, by their levels. A difference is a warning only if it can harm a task, or keep the
# application's own code from running.
PROBLEM: Final = "refused"
WARNING: Final = "ignored"
NOTE: Final = "differs"


class AllowListEntry(NamedTuple):
    """The classification of one or more names.

    Attributes:
        support: "supported", "different" or "unsupported".
        text: Whole sentences that say what happens, and what to do about it.
        rule: The rule of the finding if an application uses the feature. With None, nothing is reported.
        when: A further condition for the finding. It gets the application, task or queue that uses the feature.
        unless_set: The field of the supervisor's settings that replaces the feature. Setting it ends the finding.
    """

    support: str
    text: str
    rule: str | None = None
    when: Callable[[Any], object] | None = None
    unless_set: str | None = None

    def applies_to(self, subject: Any) -> bool:
        """Whether to report this entry for the application, task or queue that uses its feature."""
        return self.rule is not None and (self.when is None or bool(self.when(subject)))


def checked_separately(_: Any) -> bool:
    """The `when` of an entry whose finding depends on more than one name, so that the check has code for it."""
    return False


def supported(text: str = "") -> AllowListEntry:
    """A feature that works as in Celery."""
    return AllowListEntry("supported", text)


def different(text: str, rule: str | None = NOTE, **conditions: Any) -> AllowListEntry:
    """A feature that works, but not exactly as in Celery."""
    return AllowListEntry("different", text, rule, **conditions)


def unsupported(text: str, rule: str | None = WARNING, **conditions: Any) -> AllowListEntry:
    """A feature that has no effect, or cannot be used."""
    return AllowListEntry("unsupported", text, rule, **conditions)


def build_allow_list(*rows: tuple[str, AllowListEntry]) -> dict[str, AllowListEntry]:
    """Map each name to its entry. A row lists its names separated by spaces."""
    pairs = [(name, entry) for names, entry in rows for name in names.split()]
    if len(entries := dict(pairs)) != len(pairs):
        raise ValueError("a table of the allow-list has the same name twice")
    return entries


UNKNOWN_FEATURE: Final = unsupported(
    "This release of pg-supervisor does not know this feature of Celery, so it may have no effect. Test it, or "
    "upgrade pg-supervisor."
)
"""The entry for a name that a newer Celery has added."""


class FeatureUse(NamedTuple):
    """Something in an application that an *entry* applies to.

    *used_by* names the setting, signal, task or queue. If it is a task or a queue, *feature* names its option.
    """

    entry: AllowListEntry
    used_by: str
    feature: str = ""

"""Tells operators which failure handlers a job waits for, and which work of its descendants has not been reversed.

Elsewhere: the rows (core/features/failure_handlers/sql/family_notices.sql); the same for previews (consequences.py).
"""

from collections.abc import Iterator, Sequence
from datetime import datetime
from itertools import groupby
from typing import Final, NamedTuple

MAX_LISTED: Final = 10
_TEXTS: Final = {
    "waits": ("runs after", "job {id} ({kind}), which must first clean up after job {related}"),
    "in_doubt": (
        "in doubt",
        "child job {id} ({kind}) of step {step!r} was interrupted. It may have taken effect, and has not been reversed",
    ),
    "cleanup_dead": (
        "not compensated",
        "child job {related}, because job {id} ({kind}) is dead or cancelled. Run: supervisor jobs show {id}",
    ),
    "cleanup_held": ("not compensated", "child job {id} ({kind}), whose compensation is held until you decide"),
    "saga_reversed": ("compensated", "{saga} has succeeded, and job {related} has then reversed it"),
    "saga_pending": ("to be compensated", "{saga} has succeeded, and job {related} has yet to reverse it"),
    "saga_kept": ("not compensated", "{saga} has succeeded, and an operator has chosen to keep its work"),
    "saga_in_doubt": (
        "in doubt",
        "{saga} has succeeded, and is reversed only after an answer. Run: supervisor jobs show {related}",
    ),
}


class FamilyNotice(NamedTuple):
    """A row of the SQL function `family_notices` or `saga_notices`."""

    what: str
    id: int
    kind: str | None
    related: int
    step: str | None
    undone_at: datetime | None
    total: int


class NoticeLine(NamedTuple):
    """A notice for people, about the job *job_id*. It quotes the user's names, so escape it on a page."""

    label: str
    text: str
    job_id: int | None


def lines_of(notices: Sequence[FamilyNotice]) -> Iterator[NoticeLine]:
    """Describe the first notices of each sort, and count the rest."""
    for what, group in groupby(notices, lambda notice: notice.what):
        label, template = _TEXTS[what]
        listed = [*group][:MAX_LISTED]
        for notice in listed:
            saga = f"child saga {notice.id}" + (f" ({notice.kind})" if notice.kind else "")
            yield NoticeLine(label, template.format(saga=saga, **notice._asdict()), notice.id)
        if omitted := listed[0].total - len(listed):
            yield NoticeLine(label, f"{omitted:,} more", None)

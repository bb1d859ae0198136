"""The jobs that a confirmed command leaves alone, for the dashboard and for Django's admin.

    question --the field `bound`--> command --> the jobs that have changed --> a page that lists them, with an offer

The offer is the same command for their ids, without a binding. This module imports no web framework.

Elsewhere: what counts as a change (core/control/bindings.py, versions.py).
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from supervisor.core.control import bindings
from supervisor.dashboard import versions

BINDING_FIELD: Final = "bound"
FIELD: Final = "left_alone"
"""Takes the jobs from one part of a long command to the next."""
_MAX_LISTED: Final = 200  # as many ids as a form can have
_MAX_COUNTED: Final = 5_000
_MAX_REASON_CHARS: Final = 300


@dataclass(slots=True)
class LeftAlone:
    """The *binding* of a command, and the *reasons* for which it has left jobs alone so far, by id."""

    binding: bindings.Binding | None = None
    reasons: dict[int, str] = field(default_factory=dict)

    @classmethod
    def read(cls, fields: Mapping[str, Any]) -> LeftAlone:
        """What the *fields* of a form say. Raises ValueError."""
        binding = bindings.Binding.decode(text) if (text := fields.get(BINDING_FIELD)) else None
        try:
            return cls(binding, {int(job_id): str(reason) for job_id, reason in json.loads(fields.get(FIELD) or "[]")})
        except (TypeError, OverflowError, RecursionError) as error:
            raise ValueError("not a list of jobs") from error

    def add_batch(self, ids: Iterable[int], changed: Mapping[int, str]) -> None:
        """Note that the command has reached *ids*, except for the *changed* ones."""
        for job_id in ids:
            self.reasons.pop(job_id, None)
        self.reasons |= changed

    def add_differences(self, ids: Iterable[int], differences: Iterable[versions.Difference]) -> list[int]:
        """Leave the jobs alone that differ from their page, and return the other *ids*."""
        texts = {difference.thing: difference.text for difference in differences}
        changed = {job_id: texts[f"job {job_id}"] for job_id in ids if f"job {job_id}" in texts}
        self.reasons |= changed
        return [job_id for job_id in ids if job_id not in changed]

    def pairs(self) -> list[tuple[int, str]]:
        """The jobs as JSON can hold them, in limited space. Only those that a page lists have their reason."""
        jobs = sorted(self.reasons.items(), key=lambda job: (job[1] == bindings.FINISHED, job[0]))[:_MAX_COUNTED]
        return [(job_id, text[:_MAX_REASON_CHARS] * (n < _MAX_LISTED)) for n, (job_id, text) in enumerate(jobs)]


def page_context(pairs: Iterable[tuple[int, str]], verb: str) -> dict[str, Any]:
    """What a page says about the jobs of `LeftAlone.pairs`, for a command with this *verb*."""
    jobs = list(pairs)
    offered_ids = [job_id for job_id, reason in jobs[:_MAX_LISTED] if reason != bindings.FINISHED]
    number = f"{'At least ' * (len(jobs) >= _MAX_COUNTED)}{len(jobs):,}"
    subject = f"job {offered_ids[0]}" if len(offered_ids) == 1 else f"these {len(offered_ids)} jobs"
    return {
        "heading": "1 job has changed, and was left alone"
        if len(jobs) == 1
        else f"{number} jobs have changed, and were left alone",
        "listed": jobs[:_MAX_LISTED],
        "rest": f"Only the first {_MAX_LISTED} are listed. To reach the others, repeat the action."
        * (len(jobs) > _MAX_LISTED),
        "offered_ids": offered_ids,
        "offer": f"{verb.capitalize()} {subject} anyway",
        "warning": "The button below applies whatever has happened by then, and may reverse or repeat more steps.",
    }

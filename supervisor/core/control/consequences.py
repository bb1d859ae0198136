"""Previews which workflow steps a command would reverse or repeat. Every front end shows this before it acts.

    a command + job ids --preview--> Preview --lines--> the command line, MCP, the dashboard, Django's admin

Always true: a preview changes nothing. It is empty if no recorded step is affected, so commands for
ordinary jobs ask no extra question.

Elsewhere: the effects (features/failure_handlers/sql/previews.sql); each step of a single retry (retry_preview.py).
"""

import json
from collections import defaultdict
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from supervisor.core.adapters.operation import Operation, Row, Rows
from supervisor.core.control import paging
from supervisor.core.runtime.formatting import first_few
from supervisor.core.runtime.suggestions import retry_preview_command

if TYPE_CHECKING:
    from supervisor.core.control.commands import JobCommand

_MAX_LINES: Final = 100
_URGENT: Final = {
    "cleanup_dead": "this compensation of a child job is dead, cancelled or needs an answer, and the retry does not "
    "wait for it. Finish it first, or it may later reverse the work of the retry",
    "cleanup_held": "the compensation of this child job is held until you decide, and the retry does not wait for it. "
    "Decide first, or it may later reverse the work of the retry",
    "cleanup_late": "the workflow has run again since its child job failed, so this compensation may reverse the work "
    "of the new run",
    "in_doubt": "this child job of step {step!r} is in doubt: it was interrupted, may have taken effect, and has not "
    "been reversed",
    "saga_in_doubt": "this child saga has succeeded and is in doubt: the compensation of its workflow reverses it only "
    "if you say so when it asks",
}
"""These come first."""
_WARNINGS: Final = {
    "orphan": "its workflow has been compensated and does not resume, so nothing would use or reverse this job's work",
    "orphan_skipped": "not retried, because its workflow has been compensated",
    "workflow_refused": "not retried, because its workflow stays dead",
    "duplicate": "its workflow has compensated or repeated the step that started it, so its work may be done twice",
    "cancel_recorded": "the workflow waits for other code, so its cancellation is only recorded. A retry then cancels "
    "it, and nothing is compensated until then",
    "cancelled_instead": "it or its workflow was cancelled while held, so the retry cancels it before any step",
    "past_deadline": "its deadline (finish_within) passes before the new time, which makes it dead",
    "cleanup_goes_on": "this compensation or failure handler is already enqueued, and runs unless you cancel it too",
}
"""These come next."""
_EFFECTS: Final = {
    "not_compensated": "step {step!r} is not reversed, because compensation is skipped",
    "handler_skipped": "the failure handler is skipped",
    "deadline_compensated": "at the deadline, step {step!r} is reversed by its compensation",
    "message_again": "the message on the topic {step!r} is received again",
    "compensated": "step {step!r} is reversed by its compensation",
    "maybe_compensated": "step {step!r} has not finished, and may be reversed by its compensation",
    "handler": "the failure handler runs, and may compensate finished steps",
    "parent_compensated": "a child job does not succeed. Unless its workflow handles that, step {step!r} is reversed "
    "by its compensation",
    "parent_handler": "a child job does not succeed. Unless its workflow handles that, the failure handler runs, and "
    "may compensate finished steps",
    "new_key": "step {step!r} runs again with a new idempotency key, so its effect is repeated",
    "compensated_and_repeated": "step {step!r} is first reversed by the unfinished compensation, and then runs again "
    "with a new idempotency key, so its effect is repeated",
    "handler_pending": "the failure handler has not finished, and each step that it compensates runs again with a new "
    "idempotency key",
    "same_key": "the finished step {step!r} runs again with the same idempotency key",
    "writes_again": "the finished transaction {step!r} writes again",
    "new_children": "step {step!r} enqueues its child jobs again, with new idempotency keys",
    "resumed": "step {step!r} failed while it was being repeated, and runs again, which may repeat its effect",
    "woken": "the sleep {step!r} ends early, so the steps after it run sooner",
    "attempted_early": "step {step!r} gets its next attempt early",
}
_NOTES: Final = {
    "undecided": "nothing runs until you choose whether to keep or repeat step {step!r}, whose work may depend on a "
    "compensated step",
    "lacks_child": "step {step!r} fails again, because one of its child jobs is dead, cancelled or deleted, and is not "
    "retried with it",
    "stays_failed": "step {step!r} stays failed, even if its child jobs succeed, because the workflow has acted on its "
    "error. If it is safe to run all of them again, preview that with `{retry_from}`",
    "not_awaited": "its workflow has recorded its failure, and does not wait for it again or use its result",
    "children_kept": "step {step!r} keeps its child jobs. Only if the workflow now passes other arguments to them are "
    "they all enqueued again, and the unfinished ones cancelled and compensated",
    "kept": "step {step!r} keeps its result, and runs again only if it has no item and its arguments have changed",
    "with_workflow": "dead, and retried when its workflow waits for it again",
    "cancelled_with_workflow": "cancelled, and retried when its workflow waits for it again",
    "needs_id": "not retried with its workflow. To retry it too, give its id",
    "workflow_stays": "a child job is retried without this workflow. To resume the workflow, run "
    "`supervisor jobs retry {first}`",
    "replaced": "not retried, because its workflow enqueues new child jobs instead",
}
"""These come after the steps that are reversed or repeated."""
_LISTING: Final = (
    "with_workflow",
    "cancelled_with_workflow",
    "needs_id",
    "not_awaited",
    "workflow_stays",
    "workflow_refused",
)
"""These name each job."""
_CHILD_PREFIX: Final = "child_"
_SAME_OUTCOMES: Final = {
    "maybe_compensated": "compensated",
    "parent_compensated": "compensated",
    "parent_handler": "handler",
}


def describe(effect: str, step: str | None, job_id: int | str) -> str:
    """An *effect* on the *step* of a job, for people."""
    text = (_URGENT | _WARNINGS | _EFFECTS | _NOTES)[effect.removeprefix(_CHILD_PREFIX)]
    return text.format(step=step, first=job_id, retry_from=step and retry_preview_command(job_id, step))


def is_binding(effect: str) -> bool:
    """Whether a command may have *effect* only if its confirmation has listed it. The others change nothing."""
    return effect not in ("orphan_skipped", "workflow_refused") and effect.removeprefix(_CHILD_PREFIX) not in _NOTES


def outcome_of(effect: str) -> str:
    """One name for the effects that differ only in how certain they are, or in which relative causes them."""
    effect = effect.removeprefix(_CHILD_PREFIX)
    return _SAME_OUTCOMES.get(effect, effect)


class Consequence(NamedTuple):
    """What happens to one step in a number of jobs of one kind. *first* is the lowest id of those jobs.

    *ids* has all of them if the consequence says which jobs of a tree a retry covers.
    """

    kind: str
    step: str | None
    effect: str
    jobs: int
    first: int
    ids: tuple[int, ...] = ()

    @property
    def is_urgent(self) -> bool:
        """Whether it concerns work of a child job that has not been reversed."""
        return self.effect in _URGENT

    @property
    def text(self) -> str:
        """The consequence for people. It quotes the user's names, so escape it on a page."""
        subject = f"job {self.first}" if self.jobs == 1 else f"{self.jobs:,} jobs, such as job {self.first}"
        if len(self.ids) > 1:
            subject = f"jobs {first_few(self.ids)}"
        if self.effect.startswith(_CHILD_PREFIX) and self.effect != "child_undecided":
            subject += ", retried with its workflow"
        text = describe(self.effect, self.step, self.first if self.jobs == 1 else "ID")
        return f"{self.kind} ({subject}): {text}"

    def document(self) -> dict[str, Any]:
        """The consequence for programs."""
        return {name: value for name, value in self._asdict().items() if name != "ids" or value}


class Preview(NamedTuple):
    """The consequences *found* for a command. If it may reach more jobs than were read, *read* is their number."""

    found: list[Consequence]
    read: int | None = None

    @property
    def lines(self) -> list[str]:
        """The preview for people. It is empty if there is nothing to warn about."""
        lines = [consequence.text for consequence in self.found[:_MAX_LINES]]
        if (omitted := len(self.found) - _MAX_LINES) > 0:
            lines.append(f"and {omitted:,} more, which the preview as JSON lists")
        if self.read is not None:
            lines.append(f"only the first {self.read:,} jobs were checked for steps that are compensated or repeated")
        return lines

    @property
    def undecided(self) -> int:
        """How many of the jobs stay dead, because the retry does not say what to do with their dependent work."""
        return sum(consequence.jobs for consequence in self.found if consequence.effect == "undecided")

    @property
    def has_dependent_work_choice(self) -> bool:
        """Whether the retry concerns dependent work, which an operator can keep or repeat."""
        return any(consequence.effect.endswith(("undecided", "kept")) for consequence in self.found)

    def document(self) -> dict[str, Any]:
        """The keys to add to a command's answer for programs."""
        return {"consequences": [consequence.document() for consequence in self.found]} if self.found else {}


def preview(schema: str, command: JobCommand, ids: list[int], *, more: bool = False) -> Operation[Preview]:
    """Find the consequences of *command* for the jobs *ids*. With *more*, it may reach other jobs too."""
    if not command.affects_steps:
        return Preview([])
    rows: list[Row] = []
    for batch in paging.split_ids(ids):
        rows += yield from command.consequences(schema, batch)
    return summarize(rows, len(ids) if more else None)


def summarize(rows: Rows, read: int | None) -> Preview:
    """The preview that has the *rows* of all batches of a command."""
    jobs: defaultdict[tuple[str, str | None, str], set[int]] = defaultdict(set)  # batches can share a workflow
    for kind, step, effect, places in rows:
        jobs[kind, step, effect].update(job_id for job_id, _ in json.loads(places))
    consequences = (
        Consequence(*key, len(affected), min(affected), tuple(sorted(affected)) if key[2] in _LISTING else ())
        for key, affected in jobs.items()
    )
    ordered = sorted(
        consequences,
        key=lambda line: (
            not line.is_urgent,
            line.effect not in _WARNINGS,
            line.effect.removeprefix(_CHILD_PREFIX) in _NOTES,
        ),
    )
    return Preview(ordered, read)

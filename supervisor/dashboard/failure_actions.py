"""Carries out an operator's commands for all dead jobs of a failure: a retry, a dry run or a canary.

Always true: a command that the operator was asked about reaches no job that has died since the question, and none
that has changed (left_alone.py).

Elsewhere: the question (pages/confirmation.py); dry runs and canaries (trials.py).
"""

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Final

from supervisor.core.adapters.operation import Operation
from supervisor.core.control import job_commands, paging
from supervisor.core.control.selection import Selection
from supervisor.core.db.queries.failures import MAX_COUNTED, check_failure_id
from supervisor.core.runtime.formatting import count_with_noun
from supervisor.dashboard import actions, parameters
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.job_results import JobsResult
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.dashboard.submissions import Answer, Submission, log_command
from supervisor.dashboard.trials import Trials
from supervisor.errors import InvalidJob

COMMANDS: Final = ("retry", "rehearse", "canary", "stop")
_STARTED: Final = {
    "rehearse": "Started a dry run on a sample of the jobs. The results will appear in the list.",
    "canary": "Started a canary: 1% of the jobs are retried first, then larger batches as long as they succeed.",
}


def failure_of(fields: Mapping[str, str]) -> str:
    """The id of the failure that a form names. Raises RequestRefused."""
    try:
        return check_failure_id("failure", fields.get("failure"))
    except InvalidJob as error:
        raise RequestRefused(400, f"The failure {error.reason}.") from None


def selection_of(fields: Mapping[str, str]) -> Selection:
    """The dead jobs of the failure that a form names, of its `kind` if it has one. Raises RequestRefused."""
    values = {"failure": failure_of(fields), "kind": parameters.text(fields, "kind", exact=True)}
    try:
        return job_commands.RetryJobs.select(values, any_name=True)
    except InvalidJob as error:
        raise RequestRefused(400, f"The {error.field} {error.reason}.") from None


def retry_fields(fields: Mapping[str, str]) -> dict[str, str]:
    """The fields of `retry_command` for all jobs of a failure."""
    return {"dependent": fields.get("dependent", ""), "skip_orphans": "1"}


async def run_failure_action(form: Submission, trials: Trials) -> Answer:
    """Retry all dead jobs of a failure, or try some first. Raises RequestRefused for what cannot be done."""
    command, answers = parameters.command(form.fields, *COMMANDS), form.answers
    failure = failure_of(form.fields)
    if command == "stop":
        if not trials.stop(failure):
            return Answer(command, f"This process has no canary for the failure {failure} to stop.", False, status=409)
        log_command("dashboard.order", order=command, failure=failure)
        return Answer(command, f"The canary was stopped. No more jobs of the failure {failure} will be retried.")
    selection, kind = selection_of(form.fields), form.fields.get("kind") or None
    asked_at = parameters.batch_cursor(form.params)
    start: paging.BatchCursor = asked_at if asked_at is not None else await answers.read(paging.initial_cursor)
    binding = form.left_alone.binding
    kinds = kind or ", ".join(sorted(binding.kinds or ()) if binding else ())
    name = f"the failure {failure}" + (f" of {kinds}" if kinds else "")
    offer = {"order": "retry", **retry_fields(form.fields)}

    async def start_trial() -> dict[str, Any]:
        if binding is not None:
            async for ids, _ in answers.batches(selection, start):
                changed = partial(binding.changed_among, command=actions.retry_command(offer), ids=ids)
                form.left_alone.add_batch(ids, await answers.read_long_operation(changed))
        trials.start(failure, kind, {"rehearse": "rehearsal"}.get(command, command), start, {*form.left_alone.reasons})
        log_command("dashboard.order", order=command, failure=failure)
        return form.with_changed_jobs(Answer(command, f"{_STARTED[command]} Selected: {name}."), offer).stored()

    async def retry() -> dict[str, Any]:
        left_out = partial(_count_left_out, selection=selection)
        with_replaced, with_committed = replace(selection, no_replaced=False), replace(selection, no_committed=False)
        result = JobsResult(
            "retry",
            replaced=await answers.read_long_operation(partial(left_out, wider=with_replaced)),
            committed=await answers.read_long_operation(partial(left_out, wider=with_committed)),
        )
        notice = await compensated_notice(answers, selection)
        async for ids, _ in answers.batches(selection, start):
            if ids:
                result += await actions.run_batch(form, "retry", ids, retry_fields(form.fields))
        log_command("dashboard.order", order="retry", failure=failure, done=result.done)
        answer = replace(result, missing=0).answer(name)
        return form.with_changed_jobs(replace(answer, text=f"{answer.text} {notice}".rstrip()), offer).stored()

    return Answer.from_stored(await form.run_in_parts(retry if command == "retry" else start_trial))


async def compensated_notice(answers: SharedAnswers, selection: Selection) -> str:
    """What to say about the compensated workflows that a retry of *selection* leaves out. Empty if there are none."""
    if not selection.no_compensated:
        return ""
    wider = replace(selection, no_compensated=False)
    if not (number := await answers.read_long_operation(partial(_count_left_out, selection=selection, wider=wider))):
        return ""
    workflows = count_with_noun(number, "workflow is", "workflows are")
    return f"{workflows} left out: compensated after a child job failed. To retry one, open it or choose its kind."


def _count_left_out(schema: str, selection: Selection, wider: Selection) -> Operation[int]:
    """How many jobs of *wider* are not in *selection*. 0 if there are too many jobs to tell."""
    dead = yield from paging.count(schema, wider, max_count=MAX_COUNTED, kept=None)
    if dead.more or not dead.ids:
        return 0
    retryable = yield from paging.count(schema, replace(selection, only_ids=tuple(sorted(dead.ids))))
    return dead.total - retryable.total

"""The page that shows what a retry from a step would repeat, and asks for confirmation. It changes nothing.

Parameters of the address: from_step (empty: from the start), new_keys.

Elsewhere: which steps run again (core/control/retry_preview.py); the retry (actions.py).
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from supervisor.core.control import bindings, retry_preview
from supervisor.core.control.handler_steps import HandlerStep, steps_of
from supervisor.core.control.job_commands import RetryJobs
from supervisor.core.db.queries import operator as operator_sql
from supervisor.dashboard import parameters, versions
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers

MAX_STEPS: Final = 100
_MAX_TOTAL_NAME_CHARS: Final = 10_000  # characters, so that long names do not make a page large
_UNLISTED_EFFECTS: Final = ("lacks_child", "orphan", "duplicate", "cancelled_instead", "message_again")


def restartable_steps(steps: Iterable[HandlerStep]) -> list[HandlerStep]:
    """The latest of *steps* from which a retry can begin. Compensated steps run again in any retry."""
    candidates = [step for step in steps if step.follow_up is None]
    return candidates[-(_MAX_TOTAL_NAME_CHARS // max((len(step.name) for step in candidates), default=1)) :]


async def repeated_steps(
    answers: SharedAnswers, job_id: int, from_step: str | None = None, **options: Any
) -> dict[str, Any]:
    """The first steps that a retry runs again, how many there are, and how many of them get new keys."""
    steps = await answers.read(lambda schema: retry_preview.preview(schema, job_id, from_step, **options))
    return {
        "steps": [step._asdict() | {"text": step.text} for step in steps[:MAX_STEPS]],
        "all": len(steps),
        "new_keys": sum(step.new_key for step in steps),
        "caveat": retry_preview.caveat(
            compensating=await answers.pool.run_read_only(retry_preview.is_compensating, job_id)
        ),
    }


async def page(answers: SharedAnswers, job_id: int, params: Mapping[str, str]) -> Page:
    """The preview. Raises RequestRefused if the job cannot be retried from that step."""
    from_step = parameters.text(params, "from_step", exact=True)
    new_keys = parameters.choice(params, "new_keys", ("1",)) is not None
    row = None if job_id >= 2**63 else await answers.pool.run_read_only(operator_sql.show_job, job_id, max_bytes=0)
    if row is None:
        raise RequestRefused(404, f"There is no job {job_id}.")
    if row["status"] not in ("dead", "cancelled"):
        raise RequestRefused(409, f"Job {job_id} is {row['status']}. Only a dead or cancelled job can be retried.")
    if row["reason"] == "committed":
        raise RequestRefused(409, f"Job {job_id} cannot be retried, because its transaction is committed.")
    facts = await answers.pool.run_read_only(versions.of_jobs, [job_id])
    step_rows = await answers.pool.run_read_only(operator_sql.job_steps, job_id, limit=MAX_STEPS, chars=0)
    names = [step.name for step in restartable_steps(steps_of({**row, "steps": step_rows}))]
    if from_step is not None and from_step not in names:
        raise RequestRefused(404, f"Job {job_id} has no such step among its latest steps.")
    data = {
        "id": job_id,
        "kind": row["kind"],
        "from_step": from_step,
        "new_keys": new_keys,
        "may_skip_reversed": row["reason"] == "handled" and from_step in names[1:],
        "repeats": await repeated_steps(answers, job_id, from_step, from_start=from_step is None, new_keys=new_keys),
    }
    command = RetryJobs(from_step, from_step is None, new_keys=new_keys)
    preview, binding = await answers.read(lambda schema: bindings.preview(schema, command, [job_id]))
    needs_confirmation = preview.has_dependent_work_choice or any(
        consequence.first != job_id or consequence.effect in _UNLISTED_EFFECTS for consequence in preview.found
    )
    hints = {"needs_confirmation": needs_confirmation, "facts": facts, "binding": binding}
    return Page("retry.html", f"Retry job {job_id}", data, hints)

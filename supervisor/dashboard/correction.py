"""The form that corrects a job (templates/job_correction.html)."""

from collections.abc import Mapping, Sequence

from supervisor.control.correction import Corrected, Correction
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.errors import CannotDecrypt, InvalidJob
from supervisor.model.payload import parse_json


async def correct(answers: SharedAnswers, ids: Sequence[int], fields: Mapping[str, str]) -> Corrected:
    """Carry out the form. An empty field changes nothing. Raises RequestRefused."""
    if len(ids) != 1:
        raise RequestRefused(400, "One job must be chosen.")
    arguments, remove, queue, priority, by = (
        fields.get(name, "").strip() for name in ("arguments", "remove", "to_queue", "to_priority", "by")
    )
    try:
        number = int(priority) if priority else None
    except ValueError:
        raise RequestRefused(400, "The priority must be a whole number.") from None
    try:
        wanted = Correction(
            ids[0],
            parse_json(arguments or "{}", "arguments"),
            remove=remove.replace(",", " ").split(),
            queue=queue or None,
            priority=number,
            retry=bool(fields.get("retry")),
            from_step=fields.get("from_step") or None,
            by=by or "the dashboard",
        )
        return await answers.send(wanted.carry_out)
    except InvalidJob as error:
        status = 409 if error.field == "job" else 400
        raise RequestRefused(status, f"Nothing was changed. {error.field}: {error.reason}.") from None
    except CannotDecrypt as error:
        raise RequestRefused(409, f"Nothing was changed: {error}.") from None

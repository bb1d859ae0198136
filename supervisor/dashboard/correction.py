"""The form that edits a job (templates/job_correction.html).

The field `payload` has all arguments, and `opened` says which version of them the form began with. Only those that the
operator has changed are stored. The fields `arguments` and `remove` name changes directly, for programs and for
payloads that a page cannot show.
"""

import hashlib
import json
from collections.abc import Mapping, Sequence
from typing import Any, Final
from urllib.parse import quote_plus

from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.control.correction import Corrected, Correction
from supervisor.core.db.connections.dashboard_pool import Conn
from supervisor.core.db.queries import operator as operator_sql
from supervisor.core.model import long_numbers
from supervisor.core.model.payload import parse_json
from supervisor.core.runtime.encryption import key_id_of
from supervisor.dashboard import labels
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.render import pretty_json
from supervisor.dashboard.submissions import Answer, AppliedChange
from supervisor.errors import CannotDecrypt, InvalidJob

_MAX_BYTES: Final = 32 * 1024


def edit_form_fields(payload: object) -> dict[str, str] | None:
    """The fields `payload` and `opened` for a job's form. None if there are no arguments that a form can show."""
    if not payload or not isinstance(payload, dict) or key_id_of(payload):
        return None
    if len(text := pretty_json(payload)) > _MAX_BYTES or len(quote_plus(text)) > _MAX_BYTES:
        return None
    return {"payload": text, "opened": hashlib.sha256(text.encode()).hexdigest()}


def correct(conn: Conn, schema: str, ids: Sequence[int], fields: Mapping[str, str]) -> Answer:
    """Carry out the form. An empty field changes nothing. Raises RequestRefused."""
    if len(ids) != 1:
        raise RequestRefused(400, "Select exactly one job.")
    arguments, remove, queue, priority, by = (
        fields.get(name, "").strip() for name in ("arguments", "remove", "to_queue", "to_priority", "by")
    )
    try:
        new_priority = int(priority) if priority else None
    except ValueError:
        raise RequestRefused(400, "The priority must be a whole number.") from None
    try:
        if "opened" in fields:
            changed, removed = _edits(conn, schema, ids[0], fields)
        else:
            changed, removed = parse_json(arguments or "{}", "arguments"), remove.replace(",", " ").split()
        correction = Correction(
            ids[0],
            changed,
            remove=removed,
            queue=queue or None,
            priority=new_priority,
            retry=bool(fields.get("retry")),
            from_step=fields.get("from_step") or None,
            by=by or "the dashboard",
        )
        corrected = PsycopgAdapter(conn).run(correction.apply(schema))
    except InvalidJob as error:
        status = 409 if error.field == "job" else 400
        raise RequestRefused(status, f"Nothing was changed. {labels.problem(error)}") from None
    except CannotDecrypt as error:
        raise RequestRefused(409, f"Nothing was changed: {error}.") from None
    return _answer(
        ids[0],
        corrected,
        bool(fields.get("retry")),
        {
            "arguments": ", ".join([*(changed if isinstance(changed, dict) else ()), *removed]),
            "queue": queue,
            "priority": priority,
        },
    )


def _answer(job_id: int, corrected: Corrected, is_retried: bool, edits: Mapping[str, str]) -> Answer:
    """The *edits* have only the names of arguments, because their values must not outlive the job."""
    unchecked, kept = not corrected.checked, len(corrected.kept_steps)
    text = "The job already had these values."
    values: dict[str, object] = {}
    if corrected.changed:
        text = "The job was updated." + " The arguments will not be fully validated until the job runs." * unchecked
        text += " Finished and waiting steps are still based on the old arguments." * bool(kept)
        values = {name: value for name, value in edits.items() if value}
    if is_retried and corrected.status == "queued":
        text, values = f"{text} It was requeued.", values | {"retry": "yes"}
    numbers = {"done": int(corrected.changed), "missing": int(unchecked), "waiting": kept}
    change = AppliedChange("correct", "job", [job_id] if corrected.changed or values else [], values)
    return Answer(
        "correct", f"{text} Selected: job {job_id}.", not unchecked, numbers, change, 409 if unchecked else 200
    )


def _edits(conn: Conn, schema: str, job_id: int, fields: Mapping[str, str]) -> tuple[object, list[str]]:
    """The arguments that the field `payload` changes or adds, and the names of those that it removes."""
    after = parse_json(fields.get("payload", ""), "arguments")
    if not isinstance(after, dict):
        raise InvalidJob("arguments", 'must be a JSON object, such as {"to": "ann@example.com"}')
    row = operator_sql.show_job(conn, schema, job_id, max_bytes=_MAX_BYTES)
    current_form = edit_form_fields(row and row["payload"])
    if row is None or current_form is None or current_form["opened"] != fields["opened"]:
        raise InvalidJob("job", "its arguments have changed since you opened the form. Open the job again")
    before: dict[str, Any] = row["payload"]
    removed = before.keys() - after.keys()
    if "args" in before and isinstance(before.get("kwargs"), dict) and isinstance(after.get("kwargs"), dict):
        removed |= before["kwargs"].keys() - after["kwargs"].keys()  # a task keeps the kwargs that are left out
    return {name: new for name, new in after.items() if name not in before or _differ(before[name], new)}, [*removed]


def _differ(old_value: object, new_value: object) -> bool:
    """Compare as JSON, where true is not 1. The old value counts as the form has shown it."""
    shown = long_numbers.loads(json.dumps(old_value))
    return long_numbers.dumps(shown, sort_keys=True) != long_numbers.dumps(new_value, sort_keys=True)

"""The words that the forms have for their fields and commands, so that a refusal uses them too."""

from typing import Final

from supervisor.errors import InvalidJob, InvalidQueue, InvalidSchedule

TYPED_FIELDS: Final = {
    "value": "value (JSON)",
    "payload": "arguments (JSON)",
    "arguments": "new values (JSON)",
    "remove": "arguments to remove",
    "to_queue": "queue",
    "to_priority": "priority",
    "by": "your name",
    "in": "due in",
    "unit": "unit (s, min, h or d)",
    "at": "or at (UTC)",
    "max_running": "run at most",
    "rate": "start at most",
    "kind": "kind",
    "cron": "cron expression or interval",
    "tz": "time zone",
    "first": "first",
    "last": "last (optional)",
}
"""The label of each field that users fill in. All other fields are sent again unseen."""
_FIELDS_OF_ERRORS: Final = {"rate_limit": "rate", "rate_period": "rate", "every": "cron", "arguments": "payload"}
_COMMANDS: Final = {
    "answer": "answer the step of",
    "canary": "start the canary",
    "close_need": "hold the jobs that need",
    "correct": "edit",
    "force": "force cancel",
    "limit": "set the limits of",
    "open_need": "resume the jobs that need",
    "rate": "set the rate limit of",
    "rehearse": "dry run",
    "release": "release the key of",
    "send": "the message to",
    "set": "save the schedule",
    "signal": "the signal to",
    "stop": "stop the canary",
    "unlimit": "remove the concurrency limit of",
    "unrate": "remove the rate limit of",
    "unset": "reset the schedule",
}


def of_command(order: str) -> str:
    """What the command *order* does, in words that the name of its object can follow."""
    return _COMMANDS.get(order, order.replace("_", " "))


def problem(error: InvalidJob | InvalidQueue | InvalidSchedule) -> str:
    """A sentence that says what is wrong with which field."""
    field = _FIELDS_OF_ERRORS.get(error.field, error.field)
    label = TYPED_FIELDS.get(field, field.replace("_", " ")).partition(" (")[0]
    return f"{label[:1].upper()}{label[1:]}: {'its period ' * (error.field == 'rate_period')}{error.reason}."

"""Renders log lines in the format `short`, for someone watching a terminal.

    handlers   email.welcome                              the startup banner
    09:14:02 job 7 email.welcome done in 12 ms            the end of a run
    09:14:03 warning worker.exited slot=1 code=-9         any other event

Always true: only the events in ROUTINE and Django's own lines about a task's state are omitted, and only at the level
info. Warnings, errors and anything that a handler logs are always shown. Control characters are escaped.

Elsewhere: the content of a line (log.py); the format with every event and field (console_line.py); the banner
(service/parent/reporting/startup_banner.py).
"""

from collections.abc import Mapping, MutableMapping
from datetime import UTC, datetime
from typing import Any, Final

from supervisor.core.runtime.formatting import count, escaped, format_duration

BANNER_EVENT: Final = "supervisor.greeting"
"""The event for a line of the startup banner. Its fields are `label` and `text`."""
ROUTINE: Final = frozenset({
    "supervisor.starting", "supervisor.ready", "supervisor.drained", "listener.listening",
    "worker.started", "worker.ready", "worker.draining", "worker.drained",
    "dashboard.started", "dashboard.stopped", "relay.started", "consume.started",
    "embedded_postgres.started", "embedded_postgres.joined", "embedded_postgres.left_running",
    "embedded_postgres.stopped", "embedded_postgres.programs_copied",
    "history.compacted",
    "history.busy", "history.dropped", "rebuild.begun", "rebuild.done", "rebuild.cleared", "rebuild.gave_way",
    "sweep.repaired", "jobs.given_back",
})  # fmt: skip

_DJANGO_TASK_LOGGERS: Final = ("django.tasks", "django_tasks")
_RED: Final = "31"
_GREEN: Final = "32"
_YELLOW: Final = "33"
_DIM: Final = "2"
_LEVEL_COLORS: Final = {"warning": _YELLOW, "error": _RED, "critical": _RED}
_OUTCOMES: Final = {
    "job.done": "done",
    "job.failed": "failed",
    "job.dead": "dead",
    "job.cancelled": "cancelled",
    "job.expired": "expired",
    "job.interrupted": "interrupted",
    "job.snoozed": "snoozed",
    "job.waiting": "waits",
    "job.unavailable": "waits for a dependency",
    "job.unknown_kind": "has no handler here",
    "job.no_key": "cannot be decrypted here",
}
_COMMON_FIELDS: Final = frozenset({"timestamp", "level", "event", "logger", "worker"})
_JOB_FIELDS: Final = frozenset({"job_id", "root_job_id", "kind", "queue", "attempt", "slot", "trace_id", "span_id"})
_MULTILINE_FIELDS: Final = ("traceback", "exception", "stack")


class ShortLine:
    """Renders the fields of one event. An empty text means that the event gets no line."""

    def __init__(self, *, colors: bool) -> None:
        self._colors = colors

    def __call__(self, logger: Any, method: str, fields: MutableMapping[str, Any]) -> str:
        event, level = str(fields.get("event")), str(fields.get("level"))
        if level == "info" and fields.get("logger") in _DJANGO_TASK_LOGGERS and event.startswith("Task id="):
            return ""
        if level == "info" and "job_id" not in fields and "job_ids" not in fields:
            if event in ROUTINE or (event == "supervisor.stopped" and fields.get("code") == 0):
                return ""
            if event == BANNER_EVENT:
                return self._format_banner(fields["label"], fields["text"])
            if event == "dashboard.serving":
                return self._format_banner("dashboard", fields["address"])
        now = datetime.now(UTC).astimezone()
        if event in _OUTCOMES and fields.get("logger") == "worker" and "kind" in fields:
            text = self._format_outcome(_OUTCOMES[event], level, fields)
        elif event == "supervisor.stopping":
            text = _format_stopping(fields)
        else:
            text = self._format_event(event, level, fields)
        return f"{self._colorize(f'{now:%H:%M:%S}', _DIM)} {text}"

    def _format_banner(self, label: str, text: str) -> str:
        return self._colorize(f"{label:<10} ", _DIM) + escaped(text) if label else escaped(text)

    def _format_outcome(self, outcome: str, level: str, fields: Mapping[str, Any]) -> str:
        kind = escaped(str(fields["kind"]))
        colored_outcome = self._colorize(outcome, _GREEN if outcome == "done" else _LEVEL_COLORS.get(level, ""))
        if "job_id" not in fields:
            return f"{count(fields.get('suppressed', 0))} more of {kind}: {colored_outcome}"
        text = f"job {fields['job_id']} {kind} {colored_outcome}"
        if outcome == "done" and "took_s" in fields:
            took_s = fields["took_s"]
            text += f" in {max(1, round(took_s * 1000))} ms" if took_s < 1 else f" in {format_duration(took_s)}"
        notes = []
        if "reason" in fields:
            notes.append(escaped(str(fields["reason"])))
        if outcome in ("failed", "dead") and "max_attempts" in fields:
            notes.append(f"attempt {fields['attempt']} of {fields['max_attempts']}")
        if fields.get("retry_in_s"):
            notes.append(f"due in {format_duration(fields['retry_in_s'])}")
        if "suppressed" in fields:
            notes.append(f"and {count(fields['suppressed'])} more")
        text += f" ({', '.join(notes)})" if notes else ""
        text += f": {escaped(str(fields['error']))}" if "error" in fields else ""
        return f"{text} ({escaped(str(fields['note']))})" if "note" in fields else text

    def _format_event(self, event: str, level: str, fields: Mapping[str, Any]) -> str:
        parts = [] if level == "info" else [self._colorize(escaped(level), _LEVEL_COLORS.get(level, _DIM))]
        omitted_fields = _COMMON_FIELDS.union(_MULTILINE_FIELDS)
        if fields.keys() >= {"job_id", "kind"}:
            parts.append(escaped(f"job {fields['job_id']} {fields['kind']}:"))
            omitted_fields |= _JOB_FIELDS
        parts.append(escaped(event))
        parts += (
            self._colorize(f"{escaped(str(key))}=", _DIM) + _format_value(value)
            for key, value in fields.items()
            if key not in omitted_fields
        )
        extra_lines = (line for key in _MULTILINE_FIELDS if fields.get(key) for line in str(fields[key]).splitlines())
        return "\n    ".join([" ".join(parts), *map(escaped, extra_lines)])

    def _colorize(self, text: str, code: str) -> str:
        return f"\x1b[{code}m{text}\x1b[0m" if self._colors and code else text


def _format_stopping(fields: Mapping[str, Any]) -> str:
    if "reason" in fields:
        return f"stopping: {escaped(str(fields['reason']))}"
    return (
        f"stopping ({fields.get('signal')}): "
        f"running jobs get {format_duration(fields.get('drain_timeout_s'))} to finish"
    )


def _format_value(value: object) -> str:
    return value if isinstance(value, str) and value.isprintable() and value and " " not in value else repr(value)

"""The startup banner of the `short` log format, which shows the database, the dashboard and the handlers.

The other formats have these facts in the fields of `supervisor.starting` and `worker.ready`.

Elsewhere: how the lines look, and the address of a dashboard that runs (runtime/short_line.py).
"""

from collections.abc import Sequence
from typing import Final

from supervisor.parent.workers.processes.fleet import Fleet
from supervisor.runtime.log import get_logger
from supervisor.runtime.short_line import START
from supervisor.runtime.version import VERSION
from supervisor.settings import Settings
from supervisor.wire.messages import Ready

_ROOM: Final = 55  # for names, so that the line fits 80 columns

log = get_logger("parent")


def greet(settings: Settings, fleet: Fleet, health_port: int | None) -> None:
    """Log the banner. The line with the handlers follows when the first worker has imported them."""
    shown, chosen = settings.redacted(), settings.chosen()
    workers = f"{settings.processes} worker{'s' if settings.processes != 1 else ''}"
    _say("", f"pg-supervisor {VERSION}, {workers} (every event: SUPERVISOR_LOG_FORMAT=console)")
    schema = f", schema {settings.schema_}" if "schema" in chosen else ""
    name = f"{settings.database_name}: " if settings.database_name else ""
    _say("database", name + (shown["database_url"] or "embedded PostgreSQL (no SUPERVISOR_DATABASE_URL)") + schema)
    if "queues" in chosen:
        _say("queues", shown["queues"])
    if health_port is not None and "health_port" in chosen:
        _say("metrics", f"port {health_port}")
    if settings.dashboard_port is None:
        _say("dashboard", "off (`supervisor dashboard` serves it)")
    said = False

    def worker_ready(_: object, message: Ready) -> None:
        nonlocal said
        if not said:
            said = True
            _say("handlers", _listed(message.kinds) or f"none in {', '.join(settings.modules)}")

    fleet.on_ready.add(worker_ready)


def _say(label: str, text: str) -> None:
    log.info(START, label=label, text=text)


def _listed(kinds: Sequence[str]) -> str:
    """As many of *kinds* as fit, and the number of the others."""
    named = min(1, len(kinds))
    while named < len(kinds) and len(", ".join(kinds[: named + 1])) <= _ROOM:
        named += 1
    return ", ".join(kinds[:named]) + (f" and {len(kinds) - named} more" if named < len(kinds) else "")

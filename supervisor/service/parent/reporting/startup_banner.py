"""The startup banner of the `short` log format, which shows the database, the dashboard and the handlers.

The other formats have these facts in the fields of `supervisor.starting` and `worker.ready`.

Elsewhere: how the lines look, and the address of a dashboard that runs (core/runtime/short_line.py).
"""

from collections.abc import Sequence
from typing import Final

from supervisor.core.runtime.formatting import first_few
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.short_line import BANNER_EVENT
from supervisor.core.runtime.version import VERSION
from supervisor.core.settings import Settings
from supervisor.service.parent.workers.processes.fleet import Fleet
from supervisor.service.wire.messages import Ready

_MAX_KINDS_WIDTH: Final = 55  # for names, so that the line fits 80 columns

log = get_logger("parent")


def log_banner(settings: Settings, fleet: Fleet, health_port: int | None) -> None:
    """Log the banner. The line with the handlers follows when the first worker has imported them."""
    redacted, explicit_settings = settings.redacted(), settings.chosen()
    workers = f"{settings.processes} worker{'s' if settings.processes != 1 else ''}"
    _log_line("", f"pg-supervisor {VERSION}, {workers} (every event: SUPERVISOR_LOG_FORMAT=console)")
    schema = f", schema {settings.schema_}" if "schema" in explicit_settings else ""
    name = f"{settings.database_name}: " if settings.database_name else ""
    _log_line(
        "database", name + (redacted["database_url"] or "embedded PostgreSQL (no SUPERVISOR_DATABASE_URL)") + schema
    )
    if "queues" in explicit_settings:
        _log_line("queues", redacted["queues"])
    if settings.exclude_queues:
        _log_line("excluded", ",".join(settings.exclude_queues))
    if health_port is not None and "health_port" in explicit_settings:
        _log_line("metrics", f"port {health_port}")
    if settings.dashboard_port is None:
        _log_line("dashboard", "off (`supervisor dashboard` serves it)")
    fleet.on_resized.add(lambda: _log_line("workers", f"{settings.processes}, as Celery's settings say"))
    handlers_logged = False

    def worker_ready(_: object, message: Ready) -> None:
        nonlocal handlers_logged
        if not handlers_logged:
            handlers_logged = True
            _log_line("handlers", _format_kinds(message.kinds) or f"none in {', '.join(settings.modules)}")

    fleet.on_ready.add(worker_ready)


def _log_line(label: str, text: str) -> None:
    log.info(BANNER_EVENT, label=label, text=text)


def _format_kinds(kinds: Sequence[str]) -> str:
    """As many of *kinds* as fit, and the number of the others."""
    shown_count = min(1, len(kinds))
    while shown_count < len(kinds) and len(", ".join(kinds[: shown_count + 1])) <= _MAX_KINDS_WIDTH:
        shown_count += 1
    return first_few(kinds, shown_count)

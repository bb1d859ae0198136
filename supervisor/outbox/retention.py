"""Deletes old rows of the outbox and the inbox: sent, parked and received events.

Always true: one process does this at a time (outbox/sql/inbox.sql). The others try again a minute later.

Elsewhere: retention of jobs (service/parent/maintenance/retention.py).
"""

import asyncio
from typing import Final, Literal

from supervisor.core.db.connections.link import DatabaseError, Link, first_line
from supervisor.core.db.maintenance_task import MaintenanceTask
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.settings import Settings
from supervisor.errors import DatabaseUnavailable
from supervisor.outbox.queries import relay as relay_sql

_DAY_S: Final = 86400.0
_MAX_BATCH_SIZE: Final = 1000
_PAUSE_S: Final = 60.0
_SHORT_PAUSE_S: Final = 1.0


async def run_retention(link: Link, settings: Settings, role: Literal["relay", "consumer"]) -> None:
    """Delete rows that are older than their retention time, in batches. This runs until it is cancelled."""
    log = get_logger(role)
    log_throttle = LogThrottle(every_s=_PAUSE_S)
    task = MaintenanceTask("events", link, _MAX_BATCH_SIZE)
    while True:
        pause = _PAUSE_S
        try:
            deleted = await task.run_batch(
                lambda conn, size: relay_sql.delete_expired_batch(
                    conn,
                    settings.schema_,
                    keep_sent_s=settings.keep_sent_days * _DAY_S,
                    keep_inbox_s=settings.keep_inbox_days * _DAY_S,
                    keep_parked_s=settings.keep_dead_days * _DAY_S,
                    limit=size,
                    ddl=settings.runtime_ddl,
                )
            )
            task.record_batch(deleted, more=deleted >= task.size)
        except (DatabaseUnavailable, DatabaseError) as error:
            log_throttle.emit(log.warning, f"{role}.not_tidied", reason=first_line(error), did="trying again")
            if isinstance(error, DatabaseUnavailable):
                pause = _SHORT_PAUSE_S  # an idle consumer is not ready until a call on this link succeeds
        await asyncio.sleep(task.pause_s if task.has_more else pause)

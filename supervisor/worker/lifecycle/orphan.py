"""Renews a worker's own session after its parent has died, while the running jobs finish."""

import asyncio
import time

from supervisor.db.connections.link import DatabaseError, Link
from supervisor.db.queries import sessions as sessions_sql
from supervisor.errors import DatabaseUnavailable
from supervisor.settings import Settings
from supervisor.worker.state.session import Session


async def keep_alive(link: Link, session: Session, settings: Settings) -> None:
    """Renew *session* as often as the parent would, until this task is cancelled or the session is closed."""
    while session.id:
        sent_at = time.monotonic()
        try:
            renewed = await link.call(
                lambda conn: sessions_sql.renew(conn, settings.schema_, sessions=[session.id], lease_s=settings.lease_s)
            )
            if session.id in renewed:
                session.note_renewal(sent_at)
        except (DatabaseUnavailable, DatabaseError):
            await asyncio.sleep(min(0.2, settings.renew_every_s))
            continue
        await asyncio.sleep(settings.renew_every_s)

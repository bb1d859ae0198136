"""Sends one renewal of leases. If a pooler delays or refuses it, it is sent over the direct URL too.

Always true: the direct URL is used only after the main URL, so a wrong or outdated one does no harm while the main URL
works. Its answer counts only if it knows one of the sessions, which shows that it leads to the same database.

Elsewhere: when to renew, and what follows if that fails (leases.py).
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from supervisor.core.db.connections.link import DatabaseError
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries import sessions as sessions_sql
from supervisor.core.settings import Settings
from supervisor.errors import DatabaseUnavailable

_DIRECT_AFTER: Final = 0.03  # fraction of a lease


async def renew(main: AnyLink, direct: AnyLink | None, settings: Settings, sessions: Sequence[int]) -> set[int]:
    """Return those of *sessions* that were renewed. If neither URL works, raise the error of *main*."""
    work = partial(sessions_sql.renew, schema=settings.schema_, sessions=sessions, lease_s=settings.lease_s)
    if direct is None:
        return await main.call(work)
    main_task = asyncio.create_task(main.call(work))
    try:
        await asyncio.wait([main_task], timeout=_DIRECT_AFTER * settings.lease_s)
        if not main_task.done() or main_task.exception() is not None:
            with suppress(DatabaseUnavailable, DatabaseError):  # the listener reports a direct URL that fails
                if renewed := await direct.call(work):
                    return renewed
        return await main_task
    finally:
        main_task.cancel()
        await asyncio.gather(main_task, return_exceptions=True)

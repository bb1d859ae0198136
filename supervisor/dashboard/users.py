"""Who is using the dashboard, according to the application that mounts it or to a proxy's header.

Always true: both sources are off unless they are configured, and neither grants anything. A name is one line of
printable text, short enough for every column that stores it.

Elsewhere: authentication (access.py); how the name reaches a job's history (core/db/connections/dashboard_pool.py).
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from supervisor.core.runtime.formatting import escaped

if TYPE_CHECKING:
    from starlette.requests import Request

_MAX_NAME_BYTES: Final = 100


@dataclass(frozen=True, slots=True)
class DashboardUser:
    """The user of one request to a mounted dashboard.

    Attributes:
        name: The name to record with the user's actions. It is truncated to 100 bytes.
        read_only: Whether to refuse all of the user's actions.
    """

    name: str = ""
    read_only: bool = False


type UserSource = Callable[["Request"], DashboardUser | str | Awaitable[DashboardUser | str | None] | None]


async def known_user(request: Request, source: UserSource | None) -> DashboardUser | None:
    """The user of *request* according to the application's *source*. None if that does not know the visitor."""
    if source is None:
        return DashboardUser()
    answer = source(request)
    user = await answer if inspect.isawaitable(answer) else answer
    if user is None or isinstance(user, str):
        return DashboardUser(user) if user and user.strip() else None
    if not isinstance(user, DashboardUser):
        raise TypeError(
            f"the dashboard's `user` must return a DashboardUser, a name or None, not {type(user).__name__}"
        )
    return user


def with_name(user: DashboardUser, request: Request, header: str | None) -> DashboardUser:
    """*user* with the name to record. The *header* counts only if *user* has no name."""
    name = str(user.name or "")
    if not name and header:
        # If a proxy appends its header, all values are kept: one that the client has forged must not appear alone.
        name = ", ".join(reversed(request.headers.getlist(header))).encode("latin-1").decode(errors="replace")
    name = escaped(name.strip()[:_MAX_NAME_BYTES]).encode(errors="replace")[:_MAX_NAME_BYTES].decode(errors="ignore")
    return DashboardUser(name, user.read_only)

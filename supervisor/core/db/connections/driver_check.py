"""Sends one statement in the way that claims do, which relies on parts of psycopg that it does not document."""

from typing import Final

from psycopg import AsyncConnection, Connection, waiting

from supervisor.core.db.connections.service_connection import PreparedStatement
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.runtime.driver_support import DriverUnsupported

_ECHO: Final = PreparedStatement("driver check", b"select $1::bigint, $1::bigint::text", ("number",))
# The statement does not show these: an override would no longer be called, and a fast answer needs no wait.
_REQUIRED_ATTRIBUTES: Final = (
    (Connection, "wait"),
    (AsyncConnection, "wait"),
    (waiting, "wait_async"),
    (waiting, "Ready"),
)


async def check_driver(link: AnyLink) -> None:
    """Raise DriverUnsupported if workers could not claim jobs. Errors of the database pass through."""
    try:
        for owner, name in _REQUIRED_ATTRIBUTES:
            getattr(owner, name)
        rows = await link.call(lambda conn: conn.fetch(_ECHO, {"number": 7}))
    except (AttributeError, TypeError) as error:
        raise DriverUnsupported(str(error)) from error
    if rows != [(7, "7")]:
        raise DriverUnsupported(f"a test statement has returned {rows!r}")

"""The transaction state of a driver's connection, when another library uses the driver: psycopg, psycopg2, asyncpg."""

from typing import Any, Final

_IDLE: Final = 0  # libpq's PQTRANS_IDLE


def in_transaction(driver: Any) -> bool:
    """Whether a transaction is open on the connection *driver*, no matter how it was begun."""
    info = getattr(driver, "info", None)
    if info is not None:
        return int(info.transaction_status) != _IDLE
    is_in_transaction = getattr(driver, "is_in_transaction", None)
    return bool(is_in_transaction()) if is_in_transaction is not None else False

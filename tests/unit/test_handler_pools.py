"""What the pools of handlers say while the database is away."""

import logging

import pytest

from supervisor.core.db.connections import handler_pools


def test_failed_connection_attempts_are_logged_once_a_second(caplog: pytest.LogCaptureFixture) -> None:
    assert handler_pools.HandlerPools
    pools = logging.getLogger("psycopg.pool")
    for reason in ("refused", "refused", "read-only", "refused"):
        pools.warning("error connecting in %r: %s", "handlers", reason)
    for _ in range(3):
        pools.warning("error connecting in %r: %s", "a pool of the handler's own", "refused")
    own = 'error connecting in "a pool of the handler\'s own": refused'
    assert caplog.messages == [
        "error connecting in 'handlers': refused", "error connecting in 'handlers': read-only", own, own, own
    ]  # fmt: skip

"""A failed connection is an outage only if it can pass without a change of the settings."""

import pytest

from supervisor.core.db.connections.link import is_outage
from supervisor.errors import DatabaseUnavailable

AT = 'connection failed: connection to server at "certificates", port 5432 failed: '
STARTING = "FATAL:  the database system is starting up"


@pytest.mark.parametrize(
    ("said", "expected"),
    [
        ("Connection refused", True),
        ("session is read-only", True),
        (STARTING, True),
        ("FATAL:  the database system is shutting down", True),
        ("FATAL:  sorry, too many clients already", True),
        ("FATAL:  remaining connection slots are reserved for roles with the SUPERUSER attribute", True),
        ("FATAL:  query_wait_timeout", True),
        ("fe_sendauth: no password supplied", False),
        ("SSL error: certificate verify failed", False),
        ("FATAL:  no such database: shop", False),
        ('FATAL:  invalid value for parameter "lock_timeout": "soon"', False),
        ("FATAL:  Datenbank »shop« existiert nicht", False),
        (f'{STARTING}; {AT}FATAL:  role "web" does not exist', False),
    ],
)
def test_only_transient_errors_are_an_outage(said: str, expected: bool) -> None:
    assert is_outage(DatabaseUnavailable(AT + said)) is expected

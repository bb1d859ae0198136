"""The SQL functions refuse values beyond the limits of the Python API."""

import json

import psycopg
import pytest

from tests.db.shared import db, shared_dbs, shares_db  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


@pytest.mark.parametrize(
    ("call", "error"),
    [
        ("signal('s', to_json(repeat('x', 2000000)))", "value is 2000002 bytes"),
        (f"enqueue('k', '{json.dumps({'a': json.loads('[' * 130 + ']' * 130)})}')", "payload is nested deeper"),
        ("enqueue('k', delay => '20 years')", "delay must be at most 3660 days"),
        ("publish('topic ')", "topic must not begin or end with a space"),
    ],
    ids=["size", "depth", "delay", "name"],
)
def test_a_value_beyond_a_limit_is_refused(db, call, error):
    with pytest.raises(psycopg.errors.InvalidParameterValue, match=error):
        db.execute(f"select supervisor.{call}")

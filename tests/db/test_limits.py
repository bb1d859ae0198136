"""The limits of docs/limits.md hold for programs that call the SQL functions, and SQL takes all that Python takes."""

import json
from base64 import b85encode
from random import Random
from typing import Any

import psycopg
import pytest

from supervisor import enqueue, signal
from supervisor.errors import InvalidJob
from supervisor.model.payload import MAX_DEPTH, MAX_HEADERS_BYTES, MAX_PAYLOAD_BYTES
from supervisor.model.steps import MAX_STEP_BYTES
from supervisor.runtime import encryption
from supervisor.schedules import MAX_PAYLOAD_BYTES as MAX_SCHEDULE_BYTES
from tests.db.shared import shares_db
from tests.support.database import Database

pytestmark = shares_db

JOB = "jsonb_build_object('kind', 'k', '{}', %s::jsonb)"
VALUES = {
    "enqueue('k', %s::jsonb)": MAX_PAYLOAD_BYTES,
    "enqueue('k', %s::jsonb, delay => '1 s')": MAX_PAYLOAD_BYTES,
    "enqueue('k', headers => %s::jsonb)": MAX_HEADERS_BYTES,
    f"enqueue_many(jsonb_build_array({JOB.format('headers')}))": MAX_HEADERS_BYTES,
    f"""enqueue_batch('[{{"kind": "k"}}]', {JOB.format("headers")})""": MAX_HEADERS_BYTES,
    "signal('s', %s::json)": MAX_STEP_BYTES,
    "answer_step(1, 's', %s::json)": MAX_STEP_BYTES,
    "add_schedule('s', 'k', '0 8 * * *', %s::jsonb)": MAX_SCHEDULE_BYTES,
    "publish('t', %s::jsonb)": MAX_PAYLOAD_BYTES,
}
NUMBERS = {
    "enqueue('k', max_attempts => %s)": 32_767,
    "enqueue('k', max_crashes => %s)": 32_767,
    "enqueue('k', timeout => %s * interval '1 day')": 366,
    "enqueue('k', delay => %s * interval '1 day')": 3660,
    "enqueue_many(jsonb_build_array(jsonb_build_object('kind', 'k', 'delay', %s * 86400.0)))": 3660,
    """enqueue_batch('[{"kind": "k"}]', jsonb_build_object('kind', 'k', 'delay', %s * 86400.0))""": 3660,
    "close_need('n', '1 h', repeat('x', %s))": 200,
    "first_seen(repeat('x', %s), 'e')": 128,
    "first_seen('c', repeat('x', %s))": 512,
}


def refusal(db: Database, call: str, value: object) -> str | None:
    with db.connect() as conn, conn.transaction(force_rollback=True):
        try:
            conn.execute(f"select supervisor.{call}".encode(), [value])
        except psycopg.errors.InvalidParameterValue as error:
            return error.diag.message_primary
    return None


def nested(levels: int) -> dict[str, Any]:
    return {"a": json.loads("[" * (levels - 1) + "1" + "]" * (levels - 1))}


@pytest.mark.parametrize(("call", "most"), VALUES.items())
def test_a_value_may_reach_the_limits_and_no_more(db: Database, call: str, most: int) -> None:
    assert refusal(db, call, json.dumps({"a": "x" * (most - 8)})) is None
    assert f"is {most + 1} bytes encoded" in str(refusal(db, call, json.dumps({"a": "x" * (most - 7)})))
    assert refusal(db, call, json.dumps(nested(MAX_DEPTH))) is None
    assert "deeper than 128" in str(refusal(db, call, json.dumps(nested(MAX_DEPTH + 1))))


@pytest.mark.parametrize(("call", "most"), NUMBERS.items())
def test_a_number_may_reach_its_limit_and_no_more(db: Database, call: str, most: int) -> None:
    assert refusal(db, call, most) is None
    assert str(most) in str(refusal(db, call, most + 1))


def test_sql_takes_what_python_takes_however_it_is_written_or_encrypted(
    db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    conn = db.connect()
    enqueue(conn, "k", nested(MAX_DEPTH), headers={"wide": [1] * 20_000, "tiny": [1e-300] * 3000})
    with pytest.raises(InvalidJob, match="deeper"):
        enqueue(conn, "k", nested(MAX_DEPTH + 1))
    assert refusal(db, "signal('s', %s::json)", r'["\u0000", "\\u0000"]') is None
    monkeypatch.setattr(encryption, "_keyring", encryption.Keyring("A" * 43 + "="))
    monkeypatch.setattr(encryption, "_is_read", True)
    signal(conn, "s", b85encode(Random(1).randbytes(MAX_STEP_BYTES)).decode()[: MAX_STEP_BYTES - 2])
    assert db.value("select octet_length(value::text) from supervisor.signal") > MAX_STEP_BYTES

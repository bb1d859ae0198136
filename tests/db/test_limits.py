"""The limits of docs/reference/limits.md hold for callers of the SQL functions, and SQL takes all that Python takes."""

import json
from base64 import b85encode
from random import Random
from typing import Any

import psycopg
import pytest

from supervisor import enqueue, signal
from supervisor.core.features.cron.api import MAX_PAYLOAD_BYTES as MAX_SCHEDULE_BYTES
from supervisor.core.model.payload import MAX_DEPTH, MAX_HEADERS_BYTES, MAX_PAYLOAD_BYTES, check_name
from supervisor.core.model.steps import MAX_STEP_BYTES
from supervisor.core.runtime import encryption
from supervisor.errors import InvalidJob
from tests.db.shared import shares_db
from tests.support.database import Database

pytestmark = [pytest.mark.slow, shares_db]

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
    "enqueue('k', timeout => %s * interval '1 day')": 366,
    "enqueue('k', delay => %s * interval '1 day')": 3660,
    "enqueue_many(jsonb_build_array(jsonb_build_object('kind', 'k', 'delay', %s * 86400.0)))": 3660,
    """enqueue_batch('[{"kind": "k"}]', jsonb_build_object('kind', 'k', 'delay', %s * 86400.0))""": 3660,
    "reschedule_job('{1}', p_delay => %s * interval '1 day')": 3660,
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


@pytest.mark.parametrize("character", ["é", "€", "😀", "\\u00e9", "\x01"])
def test_an_escape_counts_as_python_would_write_it(db: Database, character: str) -> None:
    count, rest = divmod(MAX_STEP_BYTES - 4, len(json.dumps(character, ensure_ascii=False).encode()) - 2)
    fits, call = character * count + "x" * rest, "signal('s', %s::json)"
    assert refusal(db, call, json.dumps([fits], indent=2)) is None
    assert f"is {MAX_STEP_BYTES + 1} bytes" in str(refusal(db, call, json.dumps([fits + "x"], indent=2)))


@pytest.mark.parametrize(
    "call",
    [
        "publish(%s)",
        "close_need(%s)",
    ],
)
def test_sql_refuses_the_names_that_python_refuses(db: Database, call: str) -> None:
    for name in ("a b", "größe…", "a\n", "a\x1bb", "a\x7f", "a\x9bb", "a\u2028b", " a", "a\xa0", "a\u3000"):
        try:
            check_name("name", name)
        except InvalidJob as error:
            assert error.reason in str(refusal(db, call, name)), name  # noqa: PT017
        else:
            assert refusal(db, call, name) is None


@pytest.mark.parametrize(
    "call",
    [
        """enqueue_many(jsonb_build_array('{"kind": "k"}'::jsonb, '{"kind": "k"}' || %s::jsonb))""",
        """enqueue_batch('[]', '{"kind": "k"}' || %s::jsonb)""",
        "add_schedule('s', 'k', '0 8 * * *', options => %s::jsonb)",
    ],
)
def test_an_option_in_json_is_named_if_it_is_unknown_or_has_the_wrong_type(db: Database, call: str) -> None:
    for name, value in {"priority": "high", "max_attempts": 2**40, "timeout": [], "unique_states": "done"}.items():
        assert f"{name}: " in str(refusal(db, call, json.dumps({name: value})))
    assert refusal(db, call, '{"priority": 1, "unique_key": "u"}') is None
    assert "unknown job options: 'priorty'" in str(refusal(db, call, '{"priorty": 1}'))

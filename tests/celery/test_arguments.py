"""Large arguments, and those that a serializer encrypts."""

import json
import random

import pytest
from cryptography.fernet import Fernet
from kombu import serialization

from supervisor.celery.message import TaskMessage
from supervisor.errors import InvalidJob
from tests.celery import shop

MIB = 2**20
KEY = Fernet(Fernet.generate_key())


def encrypt(body):
    return KEY.encrypt(json.dumps(body).encode())


def decrypt(data):
    return json.loads(KEY.decrypt(bytes(data)))


@pytest.fixture
def register(monkeypatch):
    for table in ("_encoders", "_decoders", "type_to_name", "name_to_type"):
        monkeypatch.setattr(serialization.registry, table, dict(getattr(serialization.registry, table)))
    return serialization.register


def stored(db):
    [(payload,)] = db.rows("delete from supervisor.job returning payload")
    return payload


def arguments(payload):
    return TaskMessage.of_job(1, "echo", **payload).decoded(None)[0]


LARGE = {
    "keys that jsonb would sort": lambda: {"name": "x" * 15 * MIB, "id": 1},
    "characters that JSON escapes": lambda: {"name": '"' * 3 * MIB, "id": 1},
    "text outside of ASCII": lambda: {"name": "я" * 7 * MIB + "\ud800", "id": 1},
    "bytes": lambda: random.Random(1).randbytes(15 * MIB),
}


@pytest.mark.parametrize("case", LARGE)
def test_arguments_below_the_limit_come_back_exactly(db, case):
    shop.echo.apply_async([value := LARGE[case]()], argsrepr="large")
    [back] = arguments(stored(db))
    is_same = back == value and list(back)[:2] == list(value)[:2]  # pytest would print the difference
    assert is_same


def test_arguments_beyond_the_limit_are_refused_with_their_size(db):
    with pytest.raises(InvalidJob, match=r"arguments of echo.* 1782\d{4} bytes as JSON, and the limit is 16777216"):
        shop.echo.apply_async(["x" * 17 * MIB], compression="gzip")
    assert db.statuses() == {}


@pytest.mark.parametrize("content_type", ["application/x-sealed", "application/json", "application/x-yaml"])
def test_encrypted_arguments_are_not_stored_in_clear(db, register, content_type):
    register("sealed", encrypt, decrypt, content_type, "binary")
    shop.echo.apply_async(["open-sesame"], {"word": "open-sesame"}, serializer="sealed", compression="gzip")
    assert db.value("select count(*) from supervisor.job j where j::text ~ 'sesame'") == 0
    payload = stored(db)
    assert arguments(payload) == ["open-sesame"]
    with pytest.raises(InvalidJob, match="cannot be edited"):
        arguments({**payload, "args": ["edited"]})


def test_a_caller_needs_no_key_to_decrypt(db, register):
    register("sealed", encrypt, Fernet(Fernet.generate_key()).decrypt, "application/x-sealed", "binary")
    shop.echo.apply_async(["open-sesame"], serializer="sealed")
    assert stored(db)["args"] == []


def test_a_custom_serializer_that_writes_json_stays_readable(db, register):
    register("custom", json.dumps, json.loads, "application/x-custom")
    shop.echo.apply_async([1], {"to": "ann"}, serializer="custom")
    assert arguments({**stored(db), "args": [2]}) == [2]

"""Encrypted values: what goes there and back, what a missing key says, and what is left alone."""

import json
from pathlib import Path

import pytest

from supervisor import NewJob, handler
from supervisor.errors import CannotDecrypt, SettingsInvalid
from supervisor.runtime import encryption
from supervisor.settings import Settings
from supervisor.testing import run_job

OLD, NEW = "b2xkIGtleSBvZiAzMiBieXRlcywgZm9yIHRlc3RzIS4=", "bmV3IGtleSBvZiAzMiBieXRlcywgZm9yIHRlc3RzIS4="


@pytest.fixture(autouse=True)
def _no_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encryption, "_keyring", None)
    monkeypatch.setattr(encryption, "_is_read", False)


@pytest.mark.parametrize("text", ['{"a": 1}', "null", '"é\\u0000"', json.dumps({"long": "text " * 1000})])
def test_a_value_goes_there_and_back_by_any_of_the_keys(text: str) -> None:
    encryption.use(OLD)
    old = encryption.seal(text)
    assert len(old) < 2 * len(text) + 250
    assert json.loads(old).keys() == {"key_id", "encrypted"}
    encryption.use(f" {NEW} , {OLD}")
    new = encryption.seal(text)
    assert encryption.key_of(json.loads(new)) != encryption.key_of(json.loads(old))
    assert [encryption.open_(one) for one in (old, new, text)] == [text] * 3
    # As jsonb writes it.
    assert json.dumps(json.loads(new)) == new


def test_without_its_key_the_error_says_which_and_what_to_do() -> None:
    encryption.use(OLD)
    sealed = encryption.seal("{}")
    key = json.loads(sealed)["key_id"]
    encryption.use(None)
    with pytest.raises(CannotDecrypt, match=f"with key {key}, and SUPERVISOR_PAYLOAD_KEYS is not set here: add"):
        encryption.open_(sealed)
    encryption.use(NEW)
    with pytest.raises(CannotDecrypt, match=r"SUPERVISOR_PAYLOAD_KEYS has only [0-9a-f]{8}: add"):
        encryption.open_(sealed)
    encryption.use(OLD)
    with pytest.raises(CannotDecrypt, match="was changed"):
        encryption.open_(sealed.replace('"}', 'A"}'))


def test_a_job_whose_key_is_missing_is_put_back_and_a_damaged_one_is_dead() -> None:
    @handler("t.sealed")
    def takes(n: int) -> None: ...

    encryption.use(OLD)
    job = NewJob("t.sealed", {"n": 1}).sealed()
    assert run_job(job).status == "done"
    assert (
        run_job(NewJob("t.sealed", json.dumps(json.loads(job.payload_json)).replace('"}', 'A"}'))).reason == "payload"
    )
    encryption.use(NEW)
    ran = run_job(job)
    assert (ran.event, ran.status, ran.reason) == ("unknown", "queued", "no_key")


def test_payloads_that_only_look_like_it_are_the_users() -> None:
    for text in ('{"key_id": "x", "encrypted": "y"}', '{"key_id": "0123abcd"}'):
        assert encryption.open_(text) == text


def test_keys_come_from_the_environment_or_a_file(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    assert encryption.seal("1") == "1"
    monkeypatch.setattr(encryption, "_is_read", False)
    (tmp_path / "keys").write_text(f"{OLD}\n")
    monkeypatch.setenv("SUPERVISOR_PAYLOAD_KEYS_FILE", str(tmp_path / "keys"))
    assert encryption.seal("1") != "1"
    monkeypatch.delenv("SUPERVISOR_PAYLOAD_KEYS_FILE")
    monkeypatch.setattr(encryption, "_is_read", False)
    monkeypatch.setenv("SUPERVISOR_PAYLOAD_KEYS", f"{OLD},short")
    for read in (lambda: encryption.seal("1"), Settings.load):
        with pytest.raises(SettingsInvalid, match="key 2 of 2 is not 32 bytes") as refused:
            read()
        assert OLD not in str(refused.value)
    monkeypatch.setenv("SUPERVISOR_PAYLOAD_KEYS", f"{NEW},{OLD}")
    assert OLD not in json.dumps(Settings.load().redacted())

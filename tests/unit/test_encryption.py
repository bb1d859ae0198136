"""Encrypted values: what goes there and back, what a missing key says, and what is left alone."""

import json
from pathlib import Path

import pytest
from cryptography.fernet import Fernet

from supervisor import NewJob, handler
from supervisor.core.runtime import encryption
from supervisor.errors import CannotDecrypt, SettingsInvalid
from supervisor.settings import Settings
from supervisor.testing import run_job

OLD, NEW = "b2xkIGtleSBvZiAzMiBieXRlcywgZm9yIHRlc3RzIS4=", "bmV3IGtleSBvZiAzMiBieXRlcywgZm9yIHRlc3RzIS4="


@pytest.fixture(autouse=True)
def _no_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encryption, "_keyring", None)
    monkeypatch.setattr(encryption, "_is_read", False)


@pytest.mark.parametrize("text", ['{"a": 1}', "null", '"é\\u0000"', json.dumps({"long": "text " * 1000})])
def test_a_value_round_trips_with_any_of_the_keys(text: str) -> None:
    encryption.use(OLD)
    old = encryption.seal(text)
    assert len(old) < 2 * len(text) + 250
    assert json.loads(old).keys() == {"key_id", "encrypted"}
    encryption.use(f" {NEW} , {OLD}")
    new = encryption.seal(text)
    assert encryption.key_id_of(json.loads(new)) != encryption.key_id_of(json.loads(old))
    assert [encryption.unseal(one) for one in (old, new, text)] == [text] * 3
    # As jsonb writes it.
    assert json.dumps(json.loads(new)) == new


def test_without_its_key_the_error_says_which_and_what_to_do() -> None:
    encryption.use(OLD)
    sealed = encryption.seal("{}")
    key = json.loads(sealed)["key_id"]
    encryption.use(None)
    with pytest.raises(CannotDecrypt, match=f"with key {key}, and SUPERVISOR_PAYLOAD_KEYS is not set here: add"):
        encryption.unseal(sealed)
    encryption.use(NEW)
    with pytest.raises(CannotDecrypt, match=r"SUPERVISOR_PAYLOAD_KEYS has only [0-9a-f]{8}: add"):
        encryption.unseal(sealed)
    encryption.use(OLD)
    with pytest.raises(CannotDecrypt, match="was changed"):
        encryption.unseal(sealed.replace('"}', 'A"}'))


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


def test_payloads_that_only_look_encrypted_are_left_alone() -> None:
    for text in ('{"key_id": "x", "encrypted": "y"}', '{"key_id": "0123abcd"}'):
        assert encryption.unseal(text) == text


@pytest.mark.parametrize(
    ("variable", "in_file", "why"),
    [(None, "", "is empty"), (None, " \n", "is empty"), (OLD, NEW, "keep one")],
)
def test_a_producer_refuses_the_keys_that_a_service_refuses(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, variable: str | None, in_file: str | None, why: str
) -> None:
    if variable is not None:
        monkeypatch.setenv("SUPERVISOR_PAYLOAD_KEYS", variable)
    if in_file is not None:
        (tmp_path / "keys").write_text(in_file)
        monkeypatch.setenv("SUPERVISOR_PAYLOAD_KEYS_FILE", str(tmp_path / "keys"))
    for _ in range(2):  # not only at the first use
        with pytest.raises(SettingsInvalid, match=why):
            NewJob("k", {"card": "4711"}).sealed()
    with pytest.raises(SettingsInvalid):
        Settings.load()


def test_a_producer_refuses_a_misspelt_variable(monkeypatch):
    monkeypatch.setenv("SUPERVISOR_PAYLOAD_KEY", "secret")
    with pytest.raises(SettingsInvalid, match="SUPERVISOR_PAYLOAD_KEYS is not set"):
        encryption.seal("{}")


def test_with_an_empty_variable_a_producer_and_a_service_refuse(monkeypatch):
    """A secret that a deploy has failed to fill in must not turn encryption off."""
    monkeypatch.setenv("SUPERVISOR_PAYLOAD_KEYS", "")
    for _ in range(2):
        with pytest.raises(SettingsInvalid, match="set but empty"):
            encryption.seal("{}")
    with pytest.raises(SettingsInvalid, match="set but empty"):
        Settings.load()


@pytest.mark.parametrize("encoding", ["utf-8-sig", None])
def test_a_producer_finds_the_keys_that_a_service_finds(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, encoding: str | None
) -> None:
    if encoding is None:
        monkeypatch.setenv("supervisor_payload_keys", OLD)
    else:
        (tmp_path / "keys").write_text(f"{OLD}\r\n", encoding=encoding)
        monkeypatch.setenv("SUPERVISOR_PAYLOAD_KEYS_FILE", str(tmp_path / "keys"))
    sealed = encryption.seal("1")
    assert encryption.key_id_of(json.loads(sealed)) == encryption.Keyring(OLD).ids[0]
    encryption.use(None)
    Settings.load()
    assert encryption.unseal(sealed) == "1"


def test_a_key_decrypts_with_or_without_its_padding() -> None:
    for writer, reader in ((OLD, OLD.rstrip("=")), (OLD.rstrip("="), OLD)):
        encryption.use(reader)
        assert encryption.unseal(encryption.Keyring(writer).seal("1")) == "1"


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


def fernet_ignores_what_follows_a_key() -> bool:
    """Old releases of cryptography stop reading at the padding."""
    try:
        Fernet(f"{OLD}  # the old one=")
    except ValueError:
        return False
    return True


@pytest.mark.parametrize("text", ["# rotated in May, by Ann\n{key}", "{key}  # the old one"])
def test_a_comment_among_the_keys_is_not_answered_with_a_new_key(text: str) -> None:
    if text.startswith("{key}") and fernet_ignores_what_follows_a_key():
        assert encryption.Keyring(text.format(key=OLD)).ids, "a file that earlier releases accepted"
        return
    with pytest.raises(ValueError, match="remove the comment") as refused:
        encryption.Keyring(text.format(key=OLD))
    assert ("openssl" in str(refused.value), OLD in str(refused.value)) == (False, False)

"""Encryption keys, and the handlers and the set-up of tests that use them."""

from cryptography.fernet import Fernet

from supervisor.core.runtime import encryption

KEY, OTHER = "b2xkIGtleSBvZiAzMiBieXRlcywgZm9yIHRlc3RzIS4=", "bmV3IGtleSBvZiAzMiBieXRlcywgZm9yIHRlc3RzIS4="
HANDLERS = "tests.support.durable_handlers,tests.support.handlers"


def encrypt(monkeypatch):
    monkeypatch.setattr(encryption, "_keyring", encryption.Keyring(Fernet.generate_key().decode()))
    monkeypatch.setattr(encryption, "_is_read", True)

"""Tracks which setting the database URL came from, so that an error message can say what to fix.

The environment is not enough to tell, because `manage.py supervisor` copies its project's URLs into the variables.

A copied URL may contain a token that expires (tokens.py). A variable tells this process and those that it starts which
Django backend signs it.
"""

import hashlib
import json
import os

from supervisor.core.runtime.secrets import SIGNERS_VARIABLE

_copied_from: str | None = None


def note_copied_from(setting: str | None) -> None:
    """Record that the URLs in the environment were copied from *setting*. None clears this."""
    global _copied_from
    _copied_from = setting


def note_signed_by(alias: str, address: str) -> None:
    """Record that the password in *address* is from the backend of Django's database *alias*."""
    os.environ[SIGNERS_VARIABLE] = json.dumps({**_signers(), _digest(address): alias})


def signer_of(address: str) -> str | None:
    """The alias that `note_signed_by` has recorded for *address*, if any."""
    return _signers().get(_digest(address)) if SIGNERS_VARIABLE in os.environ else None


def _signers() -> dict[str, str]:
    return dict(json.loads(os.environ.get(SIGNERS_VARIABLE, "{}")))


def _digest(address: str) -> str:
    return hashlib.sha256(address.strip().encode(errors="replace")).hexdigest()


def url_setting_name() -> str:
    """The name of the setting that holds this process's database URLs."""
    list_variables = (name for name in ("SUPERVISOR_DATABASES", "SUPERVISOR_DATABASES_FILE") if os.environ.get(name))
    return _copied_from or next(list_variables, "SUPERVISOR_DATABASE_URL")

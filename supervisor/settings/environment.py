"""Reads settings from environment variables and secrets from files, and describes the invalid ones.

Always true: no line contains a secret.

Elsewhere: the settings (fields.py); quotes and units (quoting.py); addresses (runtime/secrets.py).
"""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final
from urllib.parse import unquote

from pydantic import ValidationError

from supervisor.runtime import secrets
from supervisor.settings.quoting import plain, word

PREFIX: Final = "SUPERVISOR_"
SECRETS: Final = ("database_url", "listen_database_url")
"""Secrets that are addresses of databases."""
LISTS: Final = ("databases", "listen_databases")
"""Secrets that are lists of named addresses, one list for each of SECRETS."""
WORDS: Final = ("dashboard_token", "dashboard_password", "payload_keys")
"""Secrets that are passwords, tokens or keys."""
BROKERS: Final = ("outbox_url", "consume_url")
"""Secrets that are addresses of brokers. The brokers' drivers check them, because they know the schemes."""
ALL_SECRETS: Final = SECRETS + LISTS + WORDS + BROKERS


def variable(field: str) -> str:
    """Return the name of the environment variable for a setting, such as `SUPERVISOR_LEASE_S` for `lease_s`."""
    return PREFIX + field.rstrip("_").upper()


def meant(field: str, text: str) -> str:
    """The value of a field, without leftovers of a shell or a tool around *text*."""
    if field == "dashboard_token":
        return word(text).strip()  # an HTTP header loses spaces around its value
    return word(text) if field in WORDS else plain(text)


def variables_meant(variables: Mapping[str, str | None]) -> dict[str, str | None]:
    """*variables* with clean values. Names are in lower case, as pydantic reads them. Empty ones are left out."""
    found = {}
    for name, text in variables.items():
        value = meant(name.removeprefix(PREFIX.lower()), text) if text and name.startswith(PREFIX.lower()) else text
        if value != "":
            found[name] = value
    return found


def broker_secrets(text: str) -> tuple[str, ...]:
    """The parts of a broker's address that must never be shown: its password, percent-encoded and decoded."""
    login, at, _ = text.partition("://")[2].rpartition("@")
    password = login.partition(":")[2]
    return tuple({password, unquote(password)}) if at and password else ()


# Variables that Kubernetes sets in each pod for a Service named supervisor or supervisor-..., and those of supervisord.
_OF_OTHERS: Final = re.compile(
    r"SUPERVISOR_(\w+_)?(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)"
    r"|SUPERVISOR_(ENABLED|PROCESS_NAME|GROUP_NAME|SERVER_URL)"
)
# What the service passes to its own processes (worker/starting/preload_names.py).
_OF_THE_SERVICE: Final = re.compile(r"_SUPERVISOR_(SYS_PATH|HANDLERS|LIBRARIES|METRICS_DIR|LOG_LEVEL|DJANGO_SETTINGS)")


def strangers(environ: Mapping[str, str], fields: Collection[str]) -> list[str]:
    """One line for each variable that looks like a setting but is none, with the most similar setting."""
    known = {variable(field) for field in fields} | {variable(field) + "_FILE" for field in ALL_SECRETS}
    # The first is read by the demo's handlers, the second by supervisor.testing.pytest.
    known |= {"SUPERVISOR_LAB_DATABASE_URL", "SUPERVISOR_TEST_DATABASE_URL"}
    lines = []
    for name, value in sorted(environ.items()):
        upper = plain(name).upper().replace("-", "_")
        if name.upper() in known or _OF_OTHERS.fullmatch(name) or re.match(r"(tcp|udp|sctp)://", value):
            continue
        if _OF_THE_SERVICE.fullmatch(name):
            continue
        if upper.startswith(PREFIX):
            near = difflib.get_close_matches(upper, known, n=1, cutoff=0.75)
        elif "SUPERV" in upper:  # the prefix itself is misspelt
            near = difflib.get_close_matches(upper, known, n=1, cutoff=0.9)
            if not near:
                continue
        else:
            continue
        hint = f"did you mean {near[0]}?" if near else "docs/settings.md lists all settings"
        lines.append(f"{name if name.isprintable() else ascii(name)} is not a setting and has no effect: {hint}")
    return lines


def read_secret(field: str, path: str) -> str:
    """Read the secret of a field from the file *path*. Raises OSError or UnicodeDecodeError."""
    return meant(field, secrets.file_text(path))


def read_secret_files(given: dict[str, Any], files: dict[str, str]) -> Iterator[str]:
    """Read the secrets that *_FILE variables name into *given*, and yield the problems.

    The paths of files with addresses go into *files*, because later connections read them again.
    """
    for field in ALL_SECRETS:
        direct, by_file = variable(field), variable(field) + "_FILE"
        path = given.pop(field + "_file", None) or (os.environ.get(by_file) if field not in given else None)
        if field not in given and direct in os.environ and not meant(field, os.environ[direct]):
            yield f"{direct} is set but empty: unset it or give {'a URL' if field not in WORDS else 'a value'}"
        if not path:
            continue
        if field in given or os.environ.get(direct):
            yield f"{direct} and {by_file} are both set: keep one"
            continue
        path = plain(str(path))
        try:
            text = read_secret(field, path)
        except (OSError, UnicodeDecodeError) as error:
            yield f"{by_file}={path}: cannot be read: {getattr(error, 'strerror', None) or 'not UTF-8 text'}"
            continue
        if text:
            given[field] = text
            if field in SECRETS + LISTS + BROKERS:
                files[field] = path
        else:
            yield f"{by_file}={path}: the file is empty"


def explain(invalid: ValidationError, given: Mapping[str, Any], fields: Collection[str]) -> Iterator[str]:
    """One line for each problem in the values of *fields*."""
    for error in invalid.errors(include_url=False, include_context=True):
        if error["type"] == "default_factory_not_called":
            continue  # another problem in the list has caused this one
        place = str(error["loc"][0]) if error["loc"] else ""
        field = place if place in fields else place.removeprefix(PREFIX).lower()
        field = "schema_" if field == "schema" else field
        cause = error.get("ctx", {}).get("error")
        reason = str(cause) if cause is not None else error["msg"][:1].lower() + error["msg"][1:]
        if error["type"] == "extra_forbidden":
            yield f"{place} is not a setting"
        elif not place:
            yield reason
        elif field in ALL_SECRETS:
            yield f"{variable(field)}: {reason}"
        else:
            shown = secrets.mask(plain(str(given.get(field, os.environ.get(variable(field), "")))))
            yield f"{variable(field)}={shown[:80]}: {reason}"

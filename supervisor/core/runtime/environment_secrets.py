"""Finds the secrets in the environment, so that logs and stored errors can mask them wherever they appear.

A variable holds a secret if a whole word of its name says so, as in `BOT_TOKEN`, and its value is long. Of a URL, only
the path and the values in the query are secret, so an error still names the host.
"""

import os
import re
from collections.abc import Iterator, Mapping
from typing import Final
from urllib.parse import unquote

MIN_CHARS: Final = 16
_SECRET_WORDS: Final = frozenset(
    {"APIKEY", "CREDENTIAL", "CREDENTIALS", "DSN", "KEY", "PASS", "PASSPHRASE", "PASSWD", "PASSWORD", "SECRET", "TOKEN",
     "WEBHOOK"}
)  # fmt: skip
_URL: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://[^/?]*/?(?P<path>[^?]*)\??(?P<query>.*)")


def secrets_in(environment: Mapping[str, str]) -> Iterator[str]:
    for name, value in environment.items():
        words = re.findall(r"[A-Z]+", name.upper())
        if _SECRET_WORDS.isdisjoint(words) or words[-1] in ("DIR", "FILE", "PATH") or _names_file(value):
            continue
        parts = [value.strip()]
        if url := _URL.fullmatch(parts[0]):
            parts = [url["path"].rstrip("/"), *(pair.partition("=")[2] for pair in url["query"].split("&"))]
            parts += [unquote(part) for part in parts]
        yield from (part for part in parts if len(part) >= MIN_CHARS)


def _names_file(value: str) -> bool:
    return re.fullmatch(r"[.~]?/.*\.\w{2,5}", value) is not None or os.path.exists(value)

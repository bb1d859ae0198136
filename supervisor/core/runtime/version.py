"""The version of this package, and how to compare two versions.

Elsewhere: whether this version can use the schema of another one (core/db/schema/migrate.py).
"""

import re
from importlib import metadata
from typing import Final

_VERSION_PATTERN: Final = re.compile("([0-9]+)[.]([0-9]+)(?:[.]([0-9]+))?(?:[.]?(dev|a|b|rc)([0-9]*))?(?:[+].*)?")
_STAGES: Final = ("dev", "a", "b", "rc", None)


def _version() -> str:
    try:
        return metadata.version("pg-supervisor")
    except metadata.PackageNotFoundError:
        return "0+source"  # run from a checkout that is not installed


VERSION: Final = _version()
"""The release of pg-supervisor that is installed, such as "1.4.0"."""


def older(version: str | None, other: str | None) -> bool:
    """Whether *version* is certainly older than *other*; a source tree without a version is neither older nor newer."""
    first, second = _sort_key(version), _sort_key(other)
    return first is not None and second is not None and first < second


def older_in_sql(version: str, column: str) -> str:
    """A condition in SQL that says what `older` says of *version* and the version in *column*."""
    numbers = _sort_key(version)
    if numbers is None:
        return "false"
    stage = f"coalesce(array_position(array{list(_STAGES[:-1])}, v[4]) - 1, {_STAGES.index(None)})"
    other = f"array[v[1], v[2], coalesce(v[3], '0'), {stage}::text, coalesce(nullif(v[5], ''), '0')]::numeric[]"
    return (
        f"exists (select from regexp_match({column}, '^{_VERSION_PATTERN.pattern}$') as v"
        f" where v is not null and array{list(numbers)}::numeric[] < {other})"
    )


def _sort_key(version: str | None) -> tuple[int, ...] | None:
    """A version as a tuple that sorts 0.2.0rc1 before 0.2.0; None if *version* is not a version."""
    match = _VERSION_PATTERN.fullmatch(version or "")
    if match is None:
        return None
    major, minor, patch, stage, number = match.groups()
    return int(major), int(minor), int(patch or 0), _STAGES.index(stage), int(number or 0)

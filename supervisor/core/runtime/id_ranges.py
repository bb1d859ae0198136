"""Derives a database's range of job ids from its name.

    no name, "default"    from 1
    any other name        one of 9,006 ranges of 10^12 ids; the digits before the last twelve tell which

The range follows from the name alone, so databases need not know of each other. Names that differ only in the number at
their end (shard_1, shard_2) get different ranges. Any two other names share one with a chance of 1 in 9,006.

Always true: every range ends below 2^53, so JavaScript reads each id exactly. The range of a name never changes:
databases have stored it.

Elsewhere: giving a database its name (core/db/schema/naming.py).
"""

import hashlib
import re
from collections.abc import Iterable
from typing import Final

DEFAULT: Final = "default"
SIZE: Final = 10**12
_RANGES: Final = 2**53 // SIZE - 1
_NAME: Final = re.compile(r"[A-Za-z0-9_-]{1,63}")


def check_database_name(name: str) -> str:
    """Return *name*. Raises ValueError if a database cannot have it."""
    if not _NAME.fullmatch(name):
        raise ValueError("a database name must have 1 to 63 letters, digits, _ or -")
    return name


def id_range_of(name: str) -> range:
    """The ids that the database *name* gives to new jobs."""
    if name == DEFAULT:
        return range(1, SIZE)
    stem = name.rstrip("0123456789")
    number = int(name[len(stem) :]) + 1 if stem != name else 0
    first = (1 + (int.from_bytes(hashlib.sha256(stem.encode()).digest()[:8]) + number) % _RANGES) * SIZE
    return range(first, first + SIZE)


def explain_foreign_id(job_id: int, name: str | None) -> str | None:
    """Explain why *job_id* is not from the database *name*. None if it may be, as ids from before its naming are."""
    if name is None or job_id < SIZE or job_id in id_range_of(name):
        return None
    return f"its id is outside the range of {name}, so it belongs to another database"


def check_ranges(names: Iterable[str]) -> None:
    """Raise ValueError if two of these names have the same range."""
    owners: dict[range, str] = {}
    for name in names:
        ids = id_range_of(name)
        if (other := owners.setdefault(ids, name)) != name:
            raise ValueError(
                f"the databases {other!r} and {name!r} would share the job ids from {ids.start}: "
                "give the newer one another name"
            )

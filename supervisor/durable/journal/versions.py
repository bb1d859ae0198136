"""The `version` of a handler, as the origins of its steps have it."""

import re
from collections.abc import Iterable
from typing import Final

from supervisor.db.queries.steps import StoredStep
from supervisor.durable.journal.origin import FORGOTTEN, Origin

_VERSION: Final = re.compile(r"[sv](\d+)\.")


def code_of_version(version: int, *, strict: bool) -> str:
    """The `code` of an origin. It names the replay too, because each has its own digests of arguments."""
    return f"{'s' if strict else 'v'}{version}."


def is_version(code: str) -> bool:
    """Whether `code_of_version` has made *code*."""
    return _VERSION.match(code) is not None


def version_of(steps: Iterable[StoredStep]) -> int | None:
    """The oldest version that has stored one of *steps*. None if none of them counts."""
    codes = {Origin.of(step).code for step in steps if step.origin != FORGOTTEN}
    return min((int(found[1]) if (found := _VERSION.match(code)) else 1 for code in codes), default=None)

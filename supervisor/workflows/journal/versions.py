"""Encodes and decodes a handler's `version` in the origins of its steps."""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from supervisor.core.model.steps import CHECKED_MARK, HANDLER_MARK, WORKFLOW_MARK
from supervisor.workflows.journal.origin import FORGOTTEN, Origin
from supervisor.workflows.queries.steps import StoredStep

_VERSION: Final = re.compile(r"[sv](\d+)\.")


def code_of_version(version: int, *, is_workflow: bool) -> str:
    """Return an origin's `code`. Inferred replay began it with a `v`."""
    return f"s{version}.{WORKFLOW_MARK if is_workflow else HANDLER_MARK + CHECKED_MARK}"


@lru_cache(1024)
def is_version(code: str) -> bool:
    """Return whether *code* came from `code_of_version`."""
    return _VERSION.match(code) is not None


def is_unchecked(step: StoredStep) -> bool:
    """Return whether *step* is from a release that let a handler enqueue outside a step before a wait."""
    return step.origin != FORGOTTEN and CHECKED_MARK not in Origin.of(step).code


def version_of(steps: Iterable[StoredStep]) -> int | None:
    """Return the oldest version that recorded one of *steps*, or None if there are only forgotten steps."""
    return min({version_in(Origin.of(step).code) for step in steps if step.origin != FORGOTTEN}, default=None)


@lru_cache(1024)
def version_in(code: str) -> int:
    """Return the version that an origin's *code* stands for."""
    return int(match[1]) if (match := _VERSION.match(code)) else 1

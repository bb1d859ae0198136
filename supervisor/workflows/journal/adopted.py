"""Reads *adopted* steps: those that releases up to 0.10 recorded with inferred replay, and those of release 0.2.0.

Inferred replay allowed steps in any task or thread, and under asyncio's timeouts. Its rows have today's format, and
their keys were derived in the same way. Only the `code` and the `digest` of their origins differ.

Elsewhere: the job that cannot continue with them (branches/holding.py).
"""

from collections.abc import Iterable
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any, Final
from urllib.parse import unquote
from uuid import UUID

from supervisor.core.model.job import Job
from supervisor.workflows.branches.tree import functions_of
from supervisor.workflows.journal.call import TIMER, Call
from supervisor.workflows.journal.origin import FORGOTTEN, NO_DIGEST, Origin, part_of
from supervisor.workflows.journal.stable_repr import Repr, earlier_reprs, stable_repr
from supervisor.workflows.queries.steps import StoredStep

_PLAIN: Final = frozenset({str, int, float, bool, bytes, type(None)})
_PRINTABLE: Final = (str, int, float, bytes, Decimal, UUID, date, time, timedelta, PurePath, Enum, range)
_MAX_DEPTH: Final = 8
_MAX_TEXT_LENGTH: Final = 10_000
"""The digest covered only 5,000 values, and each of them takes at least two characters."""


def is_adopted(step: StoredStep) -> bool:
    """Whether inferred replay or release 0.2.0 recorded *step*."""
    return step.origin != FORGOTTEN and not Origin.of(step).code.startswith("s")


def is_running_timeout(step: StoredStep) -> bool:
    """Whether *step* is the deadline of an `asyncio.timeout` that has neither fired nor been left."""
    return step.name == TIMER and step.state in ("waiting", "woken") and step.seen is None and is_adopted(step)


def is_of_task_or_thread(step: StoredStep) -> bool:
    """Whether *step* is adopted, and a task or thread of the handler has called it."""
    return step.kind != "branch" and step.name != TIMER and is_adopted(step) and bool(Origin.of(step).branch)


def branch_name_of(name: str, steps: Iterable[StoredStep]) -> str | None:
    """Return the name with which `job.spawn` takes over the task or thread that recorded the step *name*."""
    in_branches = list(filter(is_of_task_or_thread, steps))
    step = next((step for step in in_branches if step.name == name), next(iter(in_branches), None))
    return None if step is None else unquote(functions_of(Origin.of(step).branch).rpartition("/")[2])


def has_other_data(call: Call, recorded_digest: str) -> bool:
    """Return whether *call* certainly has other arguments than an adopted step. Only plain data can be compared."""
    recorded = recorded_digest.partition(".")[0]
    if not recorded or recorded.startswith(NO_DIGEST):  # a closure or a `with` block had the data
        return False
    without_job = tuple(argument for argument in call.args if not isinstance(argument, Job))  # it may have been added

    def text_of(args: tuple[Any, ...], show: Repr) -> str:
        return show(args) if _PLAIN.issuperset(map(type, args)) else _text_of(args, 0, show)

    try:
        reprs = [stable_repr, *earlier_reprs(text_of(call.args, stable_repr))]
        texts = [text_of(args, show) for args in (call.args, without_job) for show in reprs]
    except _NotData:
        return False
    return all(part_of(call.branch.tree.job_id, text, call.key) != recorded for text in texts)


class _NotData(Exception):
    """The arguments contain an object of which inferred replay digested the attributes, or only a part."""


def _text_of(value: Any, depth: int, show: Repr) -> str:
    """Return the text that inferred replay digested for *value*."""
    value_type = type(value)
    if value_type in _PLAIN:
        return show(value)
    if issubclass(value_type, _PRINTABLE):
        return str(value)
    if issubclass(value_type, Job):
        return value_type.__name__
    if depth > _MAX_DEPTH or value_type not in (list, tuple, set, frozenset, dict):
        raise _NotData
    if value_type is dict:
        pairs = sorted(
            (_text_of(key, depth + 1, show), _text_of(member, depth + 1, show)) for key, member in value.items()
        )
        text = f"{{{','.join(map(':'.join, pairs))}}}"
    else:
        members = [_text_of(member, depth + 1, show) for member in value]
        text = (
            f"[{len(value)}:{','.join(members)}]" if value_type in (list, tuple) else f"{{{','.join(sorted(members))}}}"
        )
    if len(text) > _MAX_TEXT_LENGTH:
        raise _NotData
    return text

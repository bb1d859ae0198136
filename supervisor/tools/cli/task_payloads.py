"""Lets commands take the arguments of a Django or Celery task by name, as they take those of a handler.

    {"user_id": 7}  -->  {"args": [], "kwargs": {"user_id": 7}}

Always true: a payload that already has the form of a task's, or that is for any other kind, is not changed.
"""

import json
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Any, Final

from supervisor.core.db.queries import kinds as kinds_sql
from supervisor.core.model.keys import Arguments
from supervisor.core.model.payload import JsonText, encode
from supervisor.core.model.task_signature import TaskSignature
from supervisor.errors import InvalidJob
from supervisor.tools.cli.error_report import print_notice
lazy from supervisor.core.model.connections import SyncConn
lazy from supervisor.core.model.handler import Handler
lazy from supervisor.core.model.new_job import NewJob

_ENVELOPE: Final = frozenset({"args", "kwargs", "celery"})
_MAX_CHECKED_PAYLOADS: Final = 1000
_MAX_NAMES_SHOWN: Final = 10

task_tests: Final[set[Callable[[str], bool]]] = set()
"""Each function tells whether a kind is a task of this project. The database knows only what supervisors declare."""
task_calls: Final[set[Callable[[str], dict[str, Any] | None]]] = set()
"""Each function describes the parameters of a task of this project, as `call_of` in core/model/parameters.py does."""


def payload_for(handler: Handler[...], payload: JsonText) -> JsonText:
    """*payload* in the form that the imported *handler* reads. Raises InvalidJob."""
    if isinstance(handler.signature, TaskSignature) and named_arguments(payload):
        return handler.signature.encode(json.loads(payload))
    return payload


def needs_conversion(conn: SyncConn, schema: str, kind: str, payloads: Iterable[str]) -> bool:
    """Whether *kind* is known to be a task, and one of its *payloads* gives arguments by name."""
    return any(map(named_arguments, payloads)) and (
        kinds_sql.is_task(conn, schema, kind) or any(test(kind) for test in task_tests)
    )


def warn_of_unknown_arguments(
    conn: SyncConn, schema: str, kind: str, payloads: Iterable[str], *, by_name: bool = False
) -> None:
    """Print a warning if the task *kind* has no parameter for a keyword in one of its first *payloads*.

    With *by_name*, the payloads may still have arguments outside of `kwargs`.
    """
    names: set[str] = set()
    for text in islice(payloads, _MAX_CHECKED_PAYLOADS):
        payload = json.loads(text, parse_int=str)
        names.update(payload.keys() - _ENVELOPE if by_name else ())
        names.update(payload["kwargs"] if isinstance(payload.get("kwargs"), dict) else ())
    if not names:
        return
    call = kinds_sql.declared_call(conn, schema, kind)
    if call is None or _unknown(names, call):  # the project's code may be newer than that of the supervisors
        call = next(filter(None, (describe(kind) for describe in task_calls)), call)
    if call is not None and (unknown := _unknown(names, call)):
        print_notice(
            f"warning: the task {kind} has no parameter {', '.join(map(repr, unknown[:_MAX_NAMES_SHOWN]))}, so its "
            f"jobs may never run. Its parameters are: {', '.join(sorted(call['parameters'])) or 'none'}"
        )


def _unknown(names: set[str], call: dict[str, Any]) -> list[str]:
    return [] if call["takes_any_name"] else sorted(names.difference(call["parameters"]))


def named_arguments(payload: str) -> Arguments:
    """The arguments that a task's *payload* gives by name, as templates find them in the result of `as_call`."""
    names = json.loads(payload, parse_int=str)  # jsonb takes longer numbers than Python
    return {name: {"position": None} for name in names if name not in _ENVELOPE}


def as_call(payload: JsonText) -> JsonText:
    """A task's *payload* with its named arguments in `kwargs`. Raises InvalidJob."""
    values: dict[str, Any] = {"args": [], "kwargs": {}, **json.loads(payload)}
    if not (named := {name: values.pop(name) for name in list(values) if name not in _ENVELOPE}):
        return payload
    if not isinstance(values["kwargs"], dict):
        raise InvalidJob("payload.kwargs", "must be a JSON object")
    return encode(values | {"kwargs": values["kwargs"] | named})


def as_task_job(job: NewJob, declared: Arguments) -> NewJob:
    """Apply `as_call` to *job*, and fill its keys. *declared* has the arguments that the task's own templates use."""
    if not (named := named_arguments(job.payload_json)):
        return job
    return job.with_payload(as_call(job.payload_json)).filled({"arguments": {**named, **declared}})

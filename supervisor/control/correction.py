"""An operator corrects a stored job: its arguments, its queue or its priority.

    lock and read the job --> check the new arguments with its handler, if that is at hand --> store, and retry

Always true: a refused correction changes nothing, and the caller's transaction goes on. A payload stays under the key
that has encrypted it. The database sees only those of its values that the handler's keys and tags name.

Elsewhere: what the database checks and changes (db/schema/functions/083_correct.sql).
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Callable, Collection, Coroutine, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple, overload

from supervisor import adapters
from supervisor.adapters.operation import Block
from supervisor.control.jobs import ids_of
from supervisor.control.schedules import MAX_BY_BYTES
from supervisor.db.queries.correction import command
from supervisor.db.statements import queue_schema
from supervisor.errors import InvalidJob, PayloadInvalid
from supervisor.model.finders import find
from supervisor.model.handler import registry
from supervisor.model.job_options import Enqueued
from supervisor.model.options import OPTIONS
from supervisor.model.payload import check_key, check_text, encode
from supervisor.runtime import encryption

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation
    from supervisor.model.connections import AsyncUserConn, UserConn
    from supervisor.model.keys import Arguments


class Corrected(NamedTuple):
    """The answer of `correct_job`.

    Attributes:
        status: That of the job now: queued, dead or cancelled.
        changed: False if the job had these values already.
        checked: False if arguments were changed, but neither this process nor the database knows the handler.
    """

    status: str
    changed: bool
    checked: bool


@overload
def correct_job(
    conn: UserConn,
    job: Enqueued | int,
    arguments: Mapping[str, Any] | None = None,
    *,
    remove: Collection[str] = (),
    queue: str | None = None,
    priority: int | None = None,
    retry: bool = False,
    by: str | None = None,
    schema: str | None = None,
) -> Corrected: ...
@overload
def correct_job(
    conn: AsyncUserConn,
    job: Enqueued | int,
    arguments: Mapping[str, Any] | None = None,
    *,
    remove: Collection[str] = (),
    queue: str | None = None,
    priority: int | None = None,
    retry: bool = False,
    by: str | None = None,
    schema: str | None = None,
) -> Coroutine[Any, Any, Corrected]: ...
def correct_job(
    conn: UserConn | AsyncUserConn,
    job: Enqueued | int,
    arguments: Mapping[str, Any] | None = None,
    *,
    remove: Collection[str] = (),
    queue: str | None = None,
    priority: int | None = None,
    retry: bool = False,
    by: str | None = None,
    schema: str | None = None,
) -> Corrected | Coroutine[Any, Any, Corrected]:
    """Change the arguments, the queue or the priority of a queued, dead or cancelled job. It keeps its id and story.

    If this process has imported the job's handler, that checks the new arguments. The database checks their names and
    plain types too, as the last supervisor has stored them, except for a batch handler.

    Keys and tags that the handler declares follow the arguments. Those that were given for this job stay. To change a
    key of order, concurrency or rate in this way, cancel the job first. Finished steps keep their results; `retry_jobs`
    can repeat them. A due job goes to the end of its new queue or priority.

    Args:
        job: The answer of `enqueue`, or the id.
        arguments: New values, by name. The others stay. A task of Django has the two arguments `args` and `kwargs`.
            Import `supervisor.django.handlers` to have them checked against its function.
        remove: The names of arguments to take out.
        retry: Put a dead or cancelled job back, or end the backoff of a queued one.
        by: A name for the story, which also keeps the database role and the names of the arguments, but no values.

    Raises:
        InvalidJob: A value is bad or does not fit the handler. With the field `job`: it runs or is done, or another job
            holds its unique key. Nothing was changed, and the caller's transaction goes on.
        CannotDecrypt: The arguments are encrypted, and this process lacks the key.
    """
    wanted = Correction(job, arguments, remove=remove, queue=queue, priority=priority, retry=retry, by=by)
    return adapters.of(conn).run(wanted.carry_out(queue_schema(schema)))


def check_with_handler(kind: str, payload: str) -> bool:
    """Return whether this process has the handler of *kind*. Raise InvalidJob if that refuses *payload*."""
    if (handler := registry().get(kind) or find(kind)) is None:
        return False
    try:
        values = handler.bind(payload)
    except PayloadInvalid as error:
        raise InvalidJob("arguments", f"do not fit {kind}: {error.reason}") from None
    if handler.written is not handler.fn and {"args", "kwargs"} <= values.keys():  # a task
        task = inspect.signature(handler.written)
        own = [
            one
            for one in task.parameters.values()
            if one.name in handler.arguments or one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD)
        ]
        try:
            task.replace(parameters=own).bind(*values["args"], **values["kwargs"])
        except TypeError as error:
            raise InvalidJob("arguments", f"do not fit {kind}: {error}") from None
    return True


class Correction:
    """The checked arguments of `correct_job`. Raises InvalidJob."""

    def __init__(
        self,
        job: Enqueued | int,
        arguments: object,
        *,
        remove: Collection[str],
        queue: str | None,
        priority: int | None,
        retry: bool,
        by: str | None,
    ) -> None:
        [self._id] = ids_of([job])
        if not isinstance(arguments, Mapping | None):
            raise InvalidJob(
                "arguments", f'must have names, as in {{"to": "ann"}}, and not be a {type(arguments).__name__}'
            )
        if isinstance(remove, str):
            raise InvalidJob("remove", 'must be several names, as in ["to"], not one text')
        if not (arguments or remove) and queue is None and priority is None:
            raise InvalidJob("arguments", "or a queue or a priority must be given: there is nothing to correct")
        self._arguments = str(encode(arguments or {}))
        self._remove = [check_key("remove", name) for name in remove]
        self._edits_payload = bool(arguments or remove)
        self._rest = {
            "id": self._id,
            "queue": None if queue is None else OPTIONS["queue"].type.check("queue", queue),
            "priority": None if priority is None else OPTIONS["priority"].type.check("priority", priority),
            "retry": bool(retry),
            "by": None if by is None else check_text("by", by, max_bytes=MAX_BY_BYTES),
        }

    def carry_out(self, schema: str, check: Callable[[str, str], bool] = check_with_handler) -> Operation[Corrected]:
        """Correct the job, all or nothing. *check* stands for `check_with_handler`."""
        answer: Corrected = yield Block(self._apply(schema, check))
        return answer

    def _apply(self, schema: str, check: Callable[[str, str], bool]) -> Operation[Corrected]:
        statement, given = "correct_job", {"arguments": self._arguments, "remove": json.dumps(self._remove)}
        checked_here = False
        if self._edits_payload:
            kind, stored, named = yield from command(schema, "job_to_correct", id=self._id)
            before = json.loads(opened := encryption.open_(stored))
            after = {name: value for name, value in before.items() if name not in self._remove}
            after |= json.loads(self._arguments)
            checked_here = check(kind, payload := encode(after))
            if opened != stored and (ring := encryption.keyring()) is not None:
                statement = "store_correction"
                given = {
                    "payload": ring.seal(payload, encryption.key_of(json.loads(stored))),
                    "changed": json.dumps(sorted({name for name, _ in _texts(before) ^ _texts(after)})),
                    "before": json.dumps(_disclosed(before, json.loads(named))),
                    "after": json.dumps(_disclosed(after, json.loads(named))),
                }
        status, changed, checked = yield from command(schema, statement, **given, **self._rest)
        return Corrected(status, changed, checked or checked_here)


def _texts(values: Mapping[str, Any]) -> set[tuple[str, str]]:
    """*values* in a form in which true differs from 1."""
    return {(name, json.dumps(value, sort_keys=True)) for name, value in values.items()}


def _disclosed(values: Mapping[str, Any], named: Arguments) -> dict[str, Any]:
    """What the database may see of encrypted *values*: the *named* ones, and the types of the others."""
    shown = {name: value if name in named else _empty(value) for name, value in values.items()}
    if positions := {one["position"] for one in named.values() if "position" in one}:  # of a task
        if isinstance(args := values.get("args"), list):
            shown["args"] = [value if index in positions else None for index, value in enumerate(args)]
        if isinstance(kwargs := values.get("kwargs"), dict):
            shown["kwargs"] = {name: value for name, value in kwargs.items() if name in named}
    return shown


def _empty(value: object) -> object:
    return 0.5 if isinstance(value, float) and value % 1 else type(value)()  # 0.0 would pass as an integer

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
from supervisor.model.batch import BatchSignature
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

HandlerCheck = Callable[[str, Mapping[str, Any], Mapping[str, Any]], dict[str, Any] | None]


class Corrected(NamedTuple):
    """The answer of `correct_job`.

    Attributes:
        status: That of the job now: queued, dead or cancelled.
        changed: False if the job had these values already.
        checked: False if this process lacks the handler, and the database could not check all of a new value.
        kept_steps: The first 20 finished or waiting steps, which go on with what they made of the old arguments.
    """

    status: str
    changed: bool
    checked: bool
    kept_steps: tuple[str, ...]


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
    from_step: str | None = None,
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
    from_step: str | None = None,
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
    from_step: str | None = None,
    by: str | None = None,
    schema: str | None = None,
) -> Corrected | Coroutine[Any, Any, Corrected]:
    """Change the arguments, the queue or the priority of a queued, dead or cancelled job. It keeps its id and story.

    If this process has imported the job's handler, that checks the new arguments. The database checks their names and
    plain types too, as the last supervisor has stored them, except for a batch handler.

    Keys and tags that the handler declares follow the arguments. Those that were given for this job stay. To change a
    key of order, concurrency or rate in this way, cancel the job first. Finished steps keep their results, and a
    wait keeps its signal, unless *from_step* repeats them. A due job goes to the end of its new queue or
    priority.

    Args:
        job: The answer of `enqueue`, or the id.
        arguments: New values, by name. The others stay. A task of Django has the two arguments `args` and `kwargs`.
            Import `supervisor.django.handlers` to have them checked, and to use its function's own names.
            Names that `kwargs` leaves out stay too.
        remove: The names of arguments to take out.
        retry: Put a dead or cancelled job back, or end the backoff of a queued one.
        from_step: Retry a dead or cancelled job from this step on. Name the first step that has used an old argument.
            A strict handler fails at such a step otherwise.
        by: A name for the story, which also keeps the database role and the names of the arguments, but no values.

    Raises:
        InvalidJob: A value is bad or does not fit the handler. With the field `job`: it runs or is done, or another job
            holds its unique key. Nothing was changed, and the caller's transaction goes on.
        CannotDecrypt: The arguments are encrypted, and this process lacks the key.
    """
    wanted = Correction(
        job, arguments, remove=remove, queue=queue, priority=priority, retry=retry, from_step=from_step, by=by
    )
    return adapters.of(conn).run(wanted.carry_out(queue_schema(schema)))


def check_with_handler(kind: str, kept: Mapping[str, Any], new: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return the *new* arguments as the handler of *kind* would enqueue them; None if this process lacks it.

    Raises InvalidJob if it refuses them, together with the *kept* ones.
    """
    if (handler := registry().get(kind) or find(kind)) is None:
        return None
    new = _placed(handler.arguments, kept, new)
    try:
        payload = encode({**kept, **new})
    except InvalidJob:  # only the handler's types can write such a value as a model
        written = json.loads(handler.signature.encode({**kept, **new}))
        payload = encode({**written, **kept})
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
    signature, given = handler.signature, json.loads(payload)
    read = signature.item(payload) if isinstance(signature, BatchSignature) else {name: values[name] for name in given}
    written = given | json.loads(signature.encode(read))
    return {name: written[name] for name in new}


def _placed(arguments: Arguments, kept: Mapping[str, Any], new: Mapping[str, Any]) -> Mapping[str, Any]:
    """*new*, with the named *arguments* of a task in their places in `args` and `kwargs`."""
    placed = {name: value for name, value in new.items() if "position" not in arguments.get(name, ())}
    for name in new.keys() - placed.keys():
        payload, at = {"args": [], "kwargs": {}, **kept, **placed}, arguments[name]["position"]
        if isinstance(args := payload["args"], list | tuple) and at is not None and at < len(args):
            placed["args"] = [*args[:at], new[name], *args[at + 1 :]]
        elif isinstance(payload["kwargs"], Mapping):  # else the handler refuses it
            placed["kwargs"] = {**payload["kwargs"], name: new[name]}
    return placed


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
        from_step: str | None,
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
            instead = ". To run the job again unchanged, use a plain retry" if retry else ""
            raise InvalidJob(
                "arguments", f"there is nothing to correct. Change an argument, the queue or the priority{instead}"
            )
        self._arguments = dict(arguments or {})
        self._remove = [check_key("remove", name) for name in remove]
        self._edits_payload = bool(arguments or remove)
        self._rest = {
            "id": self._id,
            "queue": None if queue is None else OPTIONS["queue"].type.check("queue", queue),
            "priority": None if priority is None else OPTIONS["priority"].type.check("priority", priority),
            "retry": bool(retry),
            "from_step": None if from_step is None else check_key("from_step", from_step),
            "by": None if by is None else check_text("by", by, max_bytes=MAX_BY_BYTES),
        }

    def carry_out(self, schema: str, check: HandlerCheck = check_with_handler) -> Operation[Corrected]:
        """Correct the job, all or nothing. *check* stands for `check_with_handler`."""
        answer: Corrected = yield Block(self._apply(schema, check))
        return answer

    def _apply(self, schema: str, check: HandlerCheck) -> Operation[Corrected]:
        statement, given = "correct_job", {"arguments": "{}", "remove": json.dumps(self._remove)}
        checked_here = False
        if self._edits_payload:
            kind, stored, named = yield from command(schema, "job_to_correct", id=self._id)
            before = json.loads(opened := encryption.open_(stored))
            after = {name: value for name, value in before.items() if name not in self._remove}
            new = dict(self._arguments)
            if "args" in before and isinstance(kwargs := after.get("kwargs"), dict):  # of a task: the others stay
                if before["args"] and (absent := set(self._remove) - kwargs.keys() - before.keys()):
                    raise InvalidJob("remove", f"{min(absent)} is not in the task's kwargs: change its args instead")
                after["kwargs"] = {name: value for name, value in kwargs.items() if name not in self._remove}
                if isinstance(new.get("kwargs"), Mapping):
                    new["kwargs"] = {**after["kwargs"], **new["kwargs"]}
            written = check(kind, {name: after[name] for name in after.keys() - new}, new)
            checked_here = written is not None
            given["arguments"] = str(encode(new if written is None else written))
            after |= json.loads(given["arguments"])
            if opened != stored and (ring := encryption.keyring()) is not None:
                statement = "store_correction"
                given = {
                    "payload": ring.seal(encode(after), encryption.key_of(json.loads(stored))),
                    "changed": json.dumps(sorted({name for name, _ in _texts(before) ^ _texts(after)})),
                    "before": json.dumps(_disclosed(before, json.loads(named))),
                    "after": json.dumps(_disclosed(after, json.loads(named))),
                }
        status, changed, checked, steps = yield from command(schema, statement, **given, **self._rest)
        return Corrected(status, changed, checked or checked_here, tuple(steps))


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

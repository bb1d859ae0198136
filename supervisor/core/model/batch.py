"""Batch handlers, which process many jobs in one call.

    @dataclass
    class Document:
        id: int
        text: str = ""

    @handler("index.update", batch=100)
    async def update(documents: Batch[Document]) -> list[Exception | None]:
        return await asyncio.gather(*map(write, documents), return_exceptions=True)

    await update.enqueue(conn, Document(id=7, text="..."))

Each job's payload is one item, with the item's fields as keys. The handler returns one entry per item, in order: the
job's result, or the exception that an ordinary handler would raise. Returning None means that all jobs succeeded. An
exception that the handler raises applies to all jobs.

Always true: an item is validated when it is written and when it is read back, like the arguments of other handlers.

Elsewhere: parameters of other handlers (signature.py); which jobs are called together (running/executor.py); the call
(service/worker/running/batch_call.py).
"""

import dataclasses
import re
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from pydantic import BaseModel, RootModel, TypeAdapter

from supervisor.core.model.annotations import inspect_signature, without_alias
from supervisor.core.model.hooks import StartHook, start_hooks_by_parameter
from supervisor.core.model.job import Job
from supervisor.core.model.payload import JsonText, NotedJson
from supervisor.core.model.run_services import JobTransaction
from supervisor.core.model.signature import SIGNATURE_ATTRIBUTE, Signature, annotations_of, read_signature
from supervisor.core.model.steps import UNSET_HEADER
from supervisor.core.runtime import encryption
from supervisor.errors import InvalidHandler, InvalidJob, PayloadInvalid
lazy from supervisor.core.model import unset_fields

MAX_BATCH: Final = 1000
_NOT_IN_A_WORKER: Final = "this batch is not in a worker: there is no transaction to finish its jobs in"
_ITEM_PREFIX: Final = '{"item":'


class Batch[T](list[T]):
    """The list of items that a batch handler receives, one item per job.

        @handler("index.update", batch=100)
        async def update(documents: Batch[Document]) -> None:
            await search.index(documents)

    The handler may be synchronous or async. If it returns `None`, all the jobs succeed, and if it raises, the exception
    applies to all of them. To report separate outcomes, return a list with one entry per item: an exception, or the
    job's result. Results are stored if the handler has `result_for`.

    One call counts as one running job towards `SUPERVISOR_CONCURRENCY`, and all jobs in a batch have the same timeout.
    A job whose payload does not match the item type becomes dead, and is left out of the batch.
    See docs/batches.md.

    Attributes:
        jobs: The `Job` for each item, in the same order. Use it to skip an item whose job must stop
            (`job.cancelled`), or to complete just that job (`job.transaction()`). The list is empty if a test created
            the batch without jobs.
    """

    def __init__(self, items: Iterable[T] = (), jobs: Iterable[Job] = ()) -> None:
        super().__init__(items)
        self.jobs: list[Job] = list(jobs)

    def transaction(self) -> JobTransaction:
        """Open a transaction that commits your writes and marks every job in the batch as done.

        This is the batch equivalent of `Job.transaction`.

        Raises:
            LeaseLost: At the end of the block, if this worker no longer owns one of the jobs. The whole transaction is
                rolled back.
        """
        services = first_job(self).services
        if services is None:
            raise RuntimeError(_NOT_IN_A_WORKER)
        return services.batch_transaction()


def first_job(job: Job | Batch[Any]) -> Job:
    """The job that stands for a batch in its transaction, or *job* itself. Raises RuntimeError if there is none."""
    if not isinstance(job, Batch):
        return job
    if not job.jobs:
        raise RuntimeError(_NOT_IN_A_WORKER)
    return job.jobs[0]


def split_batch_result(return_value: object, count: int) -> Sequence[object]:
    """Return the result or exception of each of *count* jobs, given the batch handler's return value.

    Raises:
        TypeError: It is neither None nor a list with an entry for each job.
    """
    if return_value is None:
        return [None] * count
    if not isinstance(return_value, list | tuple):
        type_name = type(return_value).__name__
        raise TypeError(f"a batch handler must return None, or a list with an entry for each job, not {type_name}")
    if len(return_value) != count:
        raise TypeError(
            f"a batch handler must return an entry for each job: it got {count} and returned {len(return_value)}"
        )
    return return_value


@dataclass(frozen=True, slots=True)
class BatchSignature(Signature):
    """The signature of a batch handler, whose payload is one item.

    Attributes:
        parameter: The parameter that receives the batch.
        item_signature: The signature of a dummy function that takes one item. Encoding and decoding delegate to it.
    """

    parameter: str
    item_signature: Signature

    @property
    def defaults(self) -> dict[str, Any]:
        """The fields of an item, each with its default value; None if it has none."""
        item: Any = self.item_signature.model.model_fields["item"].annotation
        if typing.get_origin(item) is dict:
            return {}  # any key is allowed
        fields = getattr(item, "model_fields", {})
        return {
            name: fields[name].get_default() if name in fields else getattr(item, name, None)
            for name in typing.get_type_hints(item)
        }

    @property
    def payload_schema(self) -> Mapping[str, Any]:
        """The core schema of an item."""
        item: Any = self.item_signature.model.model_fields["item"].annotation
        return TypeAdapter(item).core_schema

    def arguments_by_name(self, args: Sequence[object], kwargs: Mapping[str, object]) -> Any:
        """Return the item from the arguments of an enqueue call."""
        if len(args) != 1 or kwargs:
            raise InvalidJob("payload", f"{self.kind} takes one item by position")
        return args[0]

    def encode(self, values: Any) -> JsonText:
        """Return the payload for an item, or for a mapping of its fields. Raises InvalidJob."""
        try:
            text = self.item_signature.encode({"item": values})
        except InvalidJob as error:
            raise InvalidJob(error.field.replace("payload.item", "payload", 1), error.reason) from None
        item_text = text[len(_ITEM_PREFIX) : -1]
        if not isinstance(text, NotedJson):
            return JsonText(item_text)
        item = unset_fields.apply(self.item_signature.bind(text, None)["item"], text.unset["item"][1])
        return unset_fields.with_item_notes(item_text, item)

    def item(self, text: str | bytes, headers: str = "{}") -> Any:
        """Decode the payload *text* into an item. Raises PayloadInvalid or UnknownArguments."""
        decoded = text if isinstance(text, str) else text.decode()
        if decoded.startswith(encryption.START):
            decoded = encryption.unseal(decoded)
        try:
            item = self.item_signature.bind(f"{_ITEM_PREFIX}{decoded}}}", None)["item"]
        except PayloadInvalid as error:
            raise type(error)(self.kind, re.sub(r"(^|[,:] )item\.", r"\1", error.reason)) from None
        if UNSET_HEADER in headers:
            unset_fields.restore_arguments(item, decoded, unset_fields.notes_in(headers))
        return item

    def call_with(self, batch: Batch[Any], hook_values: Mapping[StartHook[Any], Any] | None) -> dict[str, Any]:
        """Return the keyword arguments of the call for *batch*."""
        return {
            self.parameter: batch,
            **{name: hook_values[hook] for name, hook in self.provided.items() if hook_values is not None},
        }

    def bind(
        self,
        text: str | bytes,
        job: Job | None,
        hook_values: Mapping[StartHook[Any], Any] | None = None,
        headers: str = "{}",
    ) -> dict[str, Any]:
        """Return the keyword arguments of a call for one job."""
        return self.call_with(Batch([self.item(text, headers)], [] if job is None else [job]), hook_values)


def signature_of(kind: str, fn: Callable[..., object], batch: object) -> Signature:
    """Return the signature of *fn*. *batch* is its batch size, or None for an ordinary handler.

    Raises InvalidHandler.
    """
    if batch is not None:
        return _read_batch(kind, fn, batch)
    try:
        return getattr(fn, SIGNATURE_ATTRIBUTE, None) or read_signature(kind, fn)
    except InvalidHandler:
        if any(
            typing.get_origin(annotation) is Batch
            for annotation in annotations_of(kind, fn, start_hooks_by_parameter(fn)).values()
        ):
            raise InvalidHandler(kind, "takes a Batch: say how many jobs it may have, as in batch=100") from None
        raise


def check_batch_by(kind: str, batch: int | None, batch_by: object) -> tuple[str, ...] | None:
    """Validate *batch_by* and return its header names. Raises InvalidHandler."""
    if batch_by is None:
        return None
    if batch is None:
        raise InvalidHandler(kind, "batch_by needs batch: say how many jobs a call may have, as in batch=100")
    names = tuple(batch_by) if isinstance(batch_by, Iterable) and not isinstance(batch_by, str) else (batch_by,)
    if not all(isinstance(name, str) and name and "," not in name for name in names):
        raise InvalidHandler(
            kind, 'batch_by must be the name of a header, without commas, or a list such as ["tenant", "region"]'
        )
    return typing.cast("tuple[str, ...]", names)


def _read_batch(kind: str, fn: Callable[..., object], size: object) -> BatchSignature:
    if isinstance(size, bool) or not isinstance(size, int) or not 1 <= size <= MAX_BATCH:
        raise InvalidHandler(kind, f"batch must be a number from 1 to {MAX_BATCH:,}")
    provided = start_hooks_by_parameter(fn)
    parameters = [name for name in inspect_signature(fn).parameters if name not in provided]
    annotations = {name: without_alias(hint) for name, hint in annotations_of(kind, fn, provided).items()}
    if len(parameters) != 1 or typing.get_origin(annotations.get(parameters[0])) is not Batch:
        raise InvalidHandler(
            kind, "a batch handler takes one parameter, such as `documents: Batch[Document]`, and values of start hooks"
        )
    [item] = map(without_alias, typing.get_args(annotations[parameters[0]]))
    if not _has_fields(item):
        type_name = getattr(item, "__name__", item)
        raise InvalidHandler(kind, f"Batch[{type_name}]: an item must be a dataclass, a TypedDict or a pydantic model")

    def one(item: Any) -> None: ...  # takes one item; the payload's model is named after it

    one.__annotations__ = {"item": item}
    one.__module__ = fn.__module__
    item_signature = read_signature(kind, one)
    field_values = {field.name: getattr(item_signature, field.name) for field in dataclasses.fields(item_signature)}
    return BatchSignature(
        **{**field_values, "provided": provided}, parameter=parameters[0], item_signature=item_signature
    )


def _has_fields(item: Any) -> bool:
    """Whether the JSON form of *item* is an object."""
    typed_dict = hasattr(item, "__total__")  # of typing, or of typing_extensions
    if typed_dict or typing.get_origin(item) is dict or dataclasses.is_dataclass(item):
        return True
    return isinstance(item, type) and issubclass(item, BaseModel) and not issubclass(item, RootModel)

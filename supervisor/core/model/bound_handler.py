"""A handler's methods for enqueueing: `enqueue`, `enqueue_many`, `new_job` and `at`.

    await send_welcome.at(in_=3600, unique_key="welcome:7").enqueue(conn, user_id=7)

Always true: arguments and options are validated before any statement is sent. Options of `at` override the handler's.

Elsewhere: sending the jobs (core/client/enqueueing.py). That module is in a higher layer, so it registers itself here
with `install_enqueuer`.
"""

from __future__ import annotations

from collections.abc import Coroutine, Iterable, Mapping, Sequence
from typing import (
    TYPE_CHECKING,
    Any,
    Protocol,
    Unpack,
    cast,
    overload,
)

from supervisor.core.model.job_options import Enqueued
from supervisor.core.model.keys import Arguments, fill_keys, fill_keys_many, key_templates, texts_of
from supervisor.core.model.new_job import UNDECLARED_PRIORITY, NewJob, SimilarJobs, explain_unknown_option, job_options
from supervisor.core.model.options import EnqueueOptions, merge_handler_and_job_options
from supervisor.core.model.payload import EMPTY_JSON_OBJECT, JsonText
from supervisor.errors import InvalidJob

if TYPE_CHECKING:
    from supervisor.core.model.connections import AsyncUserConn, UserConn
    from supervisor.core.model.signature import Signature


class Owner(Protocol):
    """The attributes of `Handler` that are needed to build its jobs."""

    kind: str
    unique_key: str | None
    more: Mapping[str, Any]
    signature: Signature
    arguments: Arguments
    _has_priority: bool

    @property
    def settled(self) -> Mapping[str, str | int]: ...

    def arguments_for(self, templates: Sequence[str]) -> Arguments: ...


class Enqueuer(Protocol):
    """Sends validated jobs to the database. core/client/enqueueing.py implements it."""

    def check(self, conn: object) -> None: ...

    def one(
        self,
        conn: UserConn | AsyncUserConn,
        like: NewJob,  # the template job, which has everything except the payload
        payload: JsonText,
        on_conflict: str | None,
        schema: str | None,
    ) -> Enqueued | Coroutine[Any, Any, Enqueued]: ...

    def many(
        self, conn: UserConn | AsyncUserConn, jobs: Sequence[NewJob], on_conflict: str | None, schema: str | None
    ) -> list[Enqueued] | Coroutine[Any, Any, list[Enqueued]]: ...


_enqueuer: Enqueuer | None = None


def install_enqueuer(enqueuer: Enqueuer) -> None:
    """Register the implementation of `Handler.enqueue`. Called once by core/client/enqueueing.py."""
    global _enqueuer
    _enqueuer = enqueuer


class BoundHandler[**P]:
    """A handler combined with enqueue options. `Handler.at` returns one."""

    def __init__(self, owner: Owner, options: EnqueueOptions) -> None:
        self._owner = owner
        self._options = options
        self._template_job: NewJob | None = None
        self._key_templates: Mapping[str, Any] = {}
        self._key_arguments: Arguments = {}

    def at(self, **options: Unpack[EnqueueOptions]) -> BoundHandler[P]:
        """Set options for the jobs that you enqueue next, such as a delay, a priority or a unique key.

            send_welcome.at(in_=3600, unique_key="welcome:7").enqueue(conn, user_id=7)

        This returns a new object and does not change the handler. Its options override those of the handler and of
        earlier `at` calls. You can keep the object and reuse it, in which case the options are validated only once.
        """
        return BoundHandler(self._owner, cast("EnqueueOptions", {**self._options, **options}))

    @overload
    def enqueue(self, conn: UserConn, /, *args: P.args, **kwargs: P.kwargs) -> Enqueued: ...
    @overload
    def enqueue(self, conn: AsyncUserConn, /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, Enqueued]: ...
    def enqueue(
        self, conn: UserConn | AsyncUserConn, /, *args: P.args, **kwargs: P.kwargs
    ) -> Enqueued | Coroutine[Any, Any, Enqueued]:
        """Enqueue one job with these arguments, in the current transaction of `conn`.

            send_welcome.enqueue(conn, user_id=7)

        The job becomes visible to workers when the transaction commits. With an async connection, await the call. To
        set options such as a delay, use `at`.

        Returns:
            The job's id, and whether the job was created. No job is created if its unique key is already in use.

        Raises:
            InvalidJob: An argument or option is invalid. The transaction is still usable.
            UniqueConflict: The unique key is in use, and `on_conflict` does not resolve that. The transaction is still
                usable.
        """
        signature = self._owner.signature
        try:
            payload = signature.encode(signature.arguments_by_name(args, kwargs))
        except InvalidJob as error:
            if conn is not None:
                _get_enqueuer().check(conn)  # it may be meant as the first argument of the handler
            self._reject_option(error, kwargs, "enqueue(conn, ...)")
            raise
        template = self._template_job or self._build_template_job()
        if self._key_templates:
            template = self._build_job(payload)
        return _get_enqueuer().one(
            conn, template, payload, self._options.get("on_conflict"), self._options.get("schema")
        )

    @overload
    def enqueue_many(self, conn: UserConn, payloads: Iterable[Mapping[str, object]], /) -> list[Enqueued]: ...
    @overload
    def enqueue_many(
        self, conn: AsyncUserConn, payloads: Iterable[Mapping[str, object]], /
    ) -> Coroutine[Any, Any, list[Enqueued]]: ...
    def enqueue_many(
        self, conn: UserConn | AsyncUserConn, payloads: Iterable[Mapping[str, object]], /
    ) -> list[Enqueued] | Coroutine[Any, Any, list[Enqueued]]:
        """Enqueue one job for each mapping of arguments, atomically.

            send_welcome.enqueue_many(conn, [{"user_id": 7}, {"user_id": 8}])

        Returns one `Enqueued` per mapping, in the same order. Raises the same exceptions as `enqueue`.
        """
        argument_maps = [payload if type(payload) is dict else _check_mapping(payload) for payload in payloads]
        texts = list(map(self._owner.signature.encode, argument_maps))
        jobs: Sequence[NewJob] = []
        if texts:
            first = self._build_job(texts[0])
            if "tags" in self._key_templates:
                jobs = [self._build_job(text) for text in texts]
            else:
                jobs = SimilarJobs(first, texts, fill_keys_many(self._key_templates, texts, self._key_arguments))
        return _get_enqueuer().many(conn, jobs, self._options.get("on_conflict"), self._options.get("schema"))

    def new_job(self, /, *args: P.args, **kwargs: P.kwargs) -> NewJob:
        """Build a job with these arguments, without enqueuing it.

        Pass the result to `supervisor.enqueue_many`, `enqueue_batch` or `job.gather`. These accept jobs of different
        kinds in one call.
        """
        signature = self._owner.signature
        try:
            return self._build_job(signature.encode(signature.arguments_by_name(args, kwargs)))
        except InvalidJob as error:
            self._reject_option(error, kwargs, "new_job(...)")
            raise

    def from_payload(self, payload: Mapping[str, object]) -> NewJob:
        """Build a job from a mapping of arguments, without enqueuing it. Otherwise the same as `new_job`."""
        return self._build_job(self._owner.signature.encode(_check_mapping(payload)))

    def _reject_option(self, error: InvalidJob, kwargs: Mapping[str, object], call: str) -> None:
        """Raise *error* with a hint if it is about an enqueue option that was passed as a handler's argument."""
        name = error.field.removeprefix("payload.")
        if name in kwargs and name in EnqueueOptions.__annotations__ and name not in self._owner.signature.fields:
            hint = f"To set the enqueue option, write .at({name}=...).{call}"
            raise InvalidJob(error.field, f"{error.reason}. {hint}") from None

    def _build_job(self, payload: JsonText) -> NewJob:
        """Return a job with the already validated *payload*, and with its key templates filled in."""
        job = (self._template_job or self._build_template_job()).with_payload(payload)
        return (
            job.with_keys(fill_keys(self._key_templates, payload, self._key_arguments)) if self._key_templates else job
        )

    def _build_template_job(self) -> NewJob:
        """Validate the options, and cache a template job that has everything except the payload."""
        # `settled` has the handler's values for the options in OPTION_DEFAULTS, and `more` its keys and limits.
        owner = self._owner
        # The handler's timeout is not stored, so the worker applies the one that is declared when the job runs.
        options = merge_handler_and_job_options(
            {**owner.settled, "unique_key": owner.unique_key, **owner.more}, job_options(self._options)
        )
        try:
            template = NewJob(owner.kind, EMPTY_JSON_OBJECT, **options)
        except TypeError as error:
            explain_unknown_option(error, options)
            raise
        object.__setattr__(template, "as_given", True)
        if not owner._has_priority and self._options.get("priority") is None:
            object.__setattr__(template, "priority", UNDECLARED_PRIORITY)
        self._key_templates = key_templates(options)
        if self._key_templates:
            self._key_arguments = self._owner.arguments_for(texts_of(self._key_templates))
        self._template_job = template
        return template


def _check_mapping(payload: Mapping[str, object]) -> Mapping[str, object]:
    if not isinstance(payload, Mapping):
        raise InvalidJob("payload", f"must be a mapping of arguments, not {type(payload).__name__}")
    return payload


def _get_enqueuer() -> Enqueuer:
    if _enqueuer is None:
        raise RuntimeError("import supervisor, not only supervisor.handler: the client is not loaded")
    return _enqueuer

"""Handlers: functions that run jobs, each under a stable name.

    @handler("email.welcome", queue="email", max_attempts=5, timeout=30)
    async def send_welcome(user_id: int, lang: str = "en") -> None: ...

    await send_welcome.enqueue(conn, user_id=7)
    await send_welcome.at(in_=3600, unique_key="welcome:7").enqueue(conn, user_id=7)

    @handler("report.daily", cron="0 3 * * *", tz="Europe/Paris")
    async def report_daily() -> None: ...

The decorator reads the parameters (signature.py), registers the handler under its kind and aliases, and adds the
methods that enqueue. Calling a handler calls the function, so a unit test needs nothing else.

Always true: a kind or alias names one function in a process. A second function with the same name is an error that
names both places. If the same module is imported again, its handlers replace the old ones.

Elsewhere: the checks of the options (declared_handler.py); adding jobs (bound_handler.py); running them (worker/).
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from types import MappingProxyType
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Literal,
    ParamSpec,
    Protocol,
    TypeVar,
    Unpack,
    cast,
    overload,
)

from supervisor.errors import InvalidHandler, InvalidSchedule
from supervisor.model.backoff import Backoff, BackoffFunction
from supervisor.model.batch import Batch
from supervisor.model.bound_handler import BoundHandler, install_enqueuer
from supervisor.model.cron import Cron
from supervisor.model.declared_handler import Handler
from supervisor.model.job import Job
from supervisor.model.options import (
    DECLARED,
    DEFAULT_MAX_ATTEMPTS,
    DEFAULT_MAX_CRASHES,
    DEFAULT_PRIORITY,
    DEFAULT_QUEUE,
    DeclaredOptions,
)
from supervisor.model.replay import Replay
from supervisor.model.retry_on import RetryOn
from supervisor.model.return_values import DEFAULT_MAX_BYTES
from supervisor.model.run_services import JobTransaction, RunServices

if TYPE_CHECKING:
    from supervisor.model.job_views import HandlerWithResult

__all__ = ["BoundHandler", "Handler", "Job", "JobTransaction", "RunServices", "handler", "install_enqueuer", "registry"]

P = ParamSpec("P")
T = TypeVar("T")
J = TypeVar("J", bound=Job)

_registry: dict[str, Handler[...]] = {}


def registry() -> Mapping[str, Handler[...]]:
    """Return every handler of this process by kind, with aliases. The mapping is a live view."""
    return MappingProxyType(_registry)


class HandlerDecorator(Protocol):
    """Turns a function into a Handler. Callers of the Handler do not give a leading Job parameter."""

    @overload
    def __call__(self, fn: Callable[Concatenate[J, P], T], /) -> HandlerWithResult[P, T]: ...
    @overload
    def __call__(self, fn: Callable[[Batch[T]], Any], /) -> HandlerWithResult[[T], Any]: ...
    @overload
    def __call__(self, fn: Callable[P, T], /) -> HandlerWithResult[P, T]: ...


class HandlerOptions(DeclaredOptions, total=False):
    """The options of `handler` that `workflow` takes."""

    queue: str
    priority: int
    max_attempts: int
    max_crashes: int
    timeout: timedelta | float | None
    progress_timeout: timedelta | float | None
    kill_after: timedelta | float | None
    backoff: Backoff | BackoffFunction | None
    retry_on: RetryOn | None
    aliases: Iterable[str]
    unique_key: str | None
    cron: str | Cron | Sequence[Cron] | None
    tz: str | None
    every: timedelta | float | None
    jitter: timedelta | float | None
    missed: Literal["skip", "once"] | int | None
    payload: Mapping[str, Any] | None
    result_for: timedelta | float | None
    max_result_bytes: int
    needs: str | Iterable[str] | None
    rehearse: bool
    when_dead: Handler[...] | None
    on_failure: Handler[...] | None
    replay: Literal["strict"]
    version: int | None
    steps: Literal[True]
    main_thread: bool


def handler(
    kind: str,
    *,
    queue: str = DEFAULT_QUEUE,
    priority: int = DEFAULT_PRIORITY,
    max_attempts: int = DEFAULT_MAX_ATTEMPTS,
    max_crashes: int = DEFAULT_MAX_CRASHES,
    timeout: timedelta | float | None = None,
    kill_after: timedelta | float | None = None,
    backoff: Backoff | BackoffFunction | None = None,
    aliases: Iterable[str] = (),
    unique_key: str | None = None,
    cron: str | Cron | Sequence[Cron] | None = None,
    tz: str | None = None,
    missed: Literal["skip", "once"] | int | None = None,
    payload: Mapping[str, Any] | None = None,
    result_for: timedelta | float | None = None,
    max_result_bytes: int = DEFAULT_MAX_BYTES,
    retry_on: RetryOn | None = None,
    batch: int | None = None,
    batch_by: str | Iterable[str] | None = None,
    needs: str | Iterable[str] | None = None,
    rehearse: bool = False,
    when_dead: Handler[...] | None = None,
    on_failure: Handler[...] | None = None,
    replay: Replay | None = None,
    version: int | None = None,
    steps: bool | None = None,
    main_thread: bool = False,
    progress_timeout: timedelta | float | None = None,
    every: timedelta | float | None = None,
    jitter: timedelta | float | None = None,
    **more: Unpack[DeclaredOptions],
) -> HandlerDecorator:
    """Declare a function, `def` or `async def` with typed parameters, as the handler of *kind*.

    A parameter annotated `Job` receives the run's context. Put it first: then type checkers know that callers of
    `.enqueue` do not give it.

    If one pair of braces in a declared key names an argument, all pairs must. In a `fair_key` they always must.

    Args:
        kind: A stable name, stored in each job.
        queue: Where its jobs go unless the enqueue names another queue.
        priority: -100..100; smaller runs sooner within its queue.
        max_attempts: After so many failures a job is dead.
        max_crashes: After so many deaths of its process a job is dead. With 1 it is dead after the first death that it
            certainly caused; after a death that it shared with other jobs it runs once more, alone. With 0 it never
            starts again after a death that it may have caused.
        timeout: How long a run may take, in seconds or as a timedelta.
        progress_timeout: How long a run may go without a call of `job.progress()`. Then it ends as after its *timeout*,
            which still limits the whole run. In a batch, the progress of one job counts for all jobs of the call.
        kill_after: Seconds after a timeout. If the handler has not stopped by then, its process is killed. None means
            the supervisor's setting.
        backoff: The wait between attempts: a Backoff, or a function of the attempt (1, 2, ...) that returns seconds or
            a timedelta. None means the supervisor's setting.
        aliases: Former kinds. Jobs that are stored under them run here too.
        unique_key: At most one job with this key is queued or running. Like all keys, it may name arguments in
            braces, as in "sync:{account}".
        cron: When jobs are added automatically: an expression of five fields, or six with a second before them; a Cron;
            or several of these with names. Each tick adds one job, however many supervisors run.
        tz: The time zone of that expression. The default is UTC.
        every: An interval in place of *cron*, as for Cron.
        jitter: The most time by which these jobs are due after their ticks, as for Cron.
        missed: What happens to ticks that were not fired in time: "skip", "once" (the default), or how many of the
            newest are fired at most, up to 1,000.
        payload: The arguments of the jobs that cron adds.
        result_for: How long the return value is kept, in seconds or as a timedelta. It is stored as JSON by the return
            annotation, and `await job.result(conn)` returns it. None keeps nothing.
        max_result_bytes: The most bytes that a result may have as JSON. If it has more, the job is dead.
        retry_on: Waits by exception class, as in `{Timeout: Backoff(60), ValueError: None}`. None means that the job is
            dead at once. The most specific class counts. Other errors wait as *backoff* says. The job's own timeout
            counts as a TimeoutError. If its process had to be killed, the backoff of the settings applies. `Retry`,
            `Snooze`, `Unavailable` and `Cancel` are not affected. None applies also to an error that shows an outage of
            a need. In an exception group one None is enough, and otherwise the longest wait counts.
        batch: How many jobs one call gets at most, up to 1,000. The function takes a `Batch` of their items
            (docs/batches.md).
        batch_by: The header that the jobs of one call have in common, such as "tenant"; a name or several. Other
            headers may differ, such as the id of a request. Jobs that the call adds inherit it, and those inherited
            headers that are equal in all its jobs. With None, and for a job that lacks one of these headers, all
            inherited headers must be equal. In a worker with an `on_enqueue` hook so must all others, except those of
            traces and cron (docs/tenants.md). With an empty list, any jobs share a call.
        needs: What its jobs need outside of the database, such as "stripe"; a name or several. While that is
            unavailable, they wait and lose no attempts (docs/outages.md). A name may have arguments: "smtp:{tenant}".
        rehearse: Let it connect to other systems in a rehearsal too (docs/dead-jobs.md). The function then checks
            `job.rehearsal`, and must do no harm.
        when_dead: The handler of a job that is added whenever one of this kind is dead or cancelled, whatever has ended
            it. It takes an `Ended` (docs/endings.md). This applies from the first start of a supervisor that declares
            it, also while none runs. It is for compensations: retries and the next job of the same key wait for it.
        on_failure: The handler of a job that is added whenever one of this kind is dead, but not when it is cancelled.
            It takes an `Ended` too. Use it for alerts: nothing waits for it (docs/hooks.md).
        replay: With "strict", its branches and time limits go through `job`, and nothing is guessed or patched for
            it. With "inferred", it may make steps in any task or thread (docs/durable.md). None means the
            supervisor's setting.
        version: The version of its code, from 1. Raise it when its steps change. `job.version` says which version has
            begun a job, and a worker with an older one leaves that job to others.
        steps: False says that it makes no step, although it takes a `Job`: then nothing is patched for it. True says
            that it does, with a `Job` that it gets in another way than by a parameter.
        main_thread: Run this plain function in the main thread of a worker, where it can use signals. Meanwhile that
            worker starts no other job. If a worker imports such a handler, its event loop runs in another thread, and
            plain start and stop hooks run in the main thread without a loop. Tests call it in their own thread.
        more: Keys, limits and the other options of an enqueue (JobOptions), but for all its jobs. A limit without its
            key applies to jobs that get the key by `.at(concurrency_key=...)`.

    Raises:
        InvalidHandler: the function or an option cannot be used, or another function has the kind.
    """
    if unknown := [name for name in more if name not in DECLARED]:
        raise TypeError(f"handler() got an unexpected keyword argument {unknown[0]!r}")
    if callable(kind):
        raise InvalidHandler(getattr(kind, "__name__", "?"), 'give it a name: @handler("some.kind")')
    entries = _cron(kind, cron, {"tz": tz, "missed": missed, "payload": payload, "every": every, "jitter": jitter})

    def declare(fn: Callable[..., Any]) -> Handler[...]:
        if not (inspect.isfunction(fn) or inspect.ismethod(fn)):
            raise InvalidHandler(kind, f"must decorate a function, not {type(fn).__name__}")
        if inspect.isgeneratorfunction(fn) or inspect.isasyncgenfunction(fn):
            raise InvalidHandler(kind, "is a generator: calling it would run nothing; use return instead of yield")
        made: Handler[...] = Handler(
            kind,
            fn,
            queue=queue,
            priority=priority,
            max_attempts=max_attempts,
            max_crashes=max_crashes,
            timeout=timeout,
            kill_after=kill_after,
            backoff=backoff,
            aliases=aliases,
            unique_key=unique_key,
            more=more,
            cron=entries,
            result_for=result_for,
            max_result_bytes=max_result_bytes,
            retry_on=retry_on,
            batch=batch,
            batch_by=batch_by,
            needs=needs,
            rehearse=rehearse,
            when_dead=when_dead,
            on_failure=on_failure,
            replay=replay,
            version=version,
            steps=steps,
            main_thread=main_thread,
            progress_timeout=progress_timeout,
        )
        _register(made)
        return made

    return cast(HandlerDecorator, declare)


def _spelled_out(signature: inspect.Signature) -> inspect.Signature:
    """Return *signature* with a parameter for each name of DECLARED in place of `**more`, for `help` and for shells."""
    *named, more = signature.parameters.values()
    each = [inspect.Parameter(name, more.KEYWORD_ONLY, default=None) for name in DECLARED]
    return signature.replace(parameters=[*named, *each])


vars(handler)["__signature__"] = _spelled_out(inspect.signature(handler))


def _cron(kind: str, cron: object, options: Mapping[str, Any]) -> tuple[Cron, ...]:
    """Return the entries given as *cron*, with the *options* beside it."""
    given = {name: value for name, value in options.items() if value is not None}
    if cron is None and "every" in given:
        cron = ""
    if not isinstance(cron, str):
        found = (cron,) if isinstance(cron, Cron) else () if cron is None else cron
        if given:
            where = "cron is missing" if cron is None else "give them in each Cron(...)"
            raise InvalidHandler(kind, f"{', '.join(given)}: {where}")
        if not isinstance(found, Sequence) or not all(isinstance(one, Cron) for one in found):
            raise InvalidHandler(kind, "cron: must be an expression, a Cron, or a list of them")
        return tuple(found)
    try:
        return (Cron(cron, **given),)
    except InvalidSchedule as error:
        raise InvalidHandler(kind, f"{error.field}: {error.reason}") from None


def _register(new: Handler[...]) -> None:
    names = (new.kind, *new.aliases)
    entries = {entry.name for entry in new.entries}
    for other in {*_registry.values()}:
        if not _same_function(other, new) and (taken := entries & {entry.name for entry in other.entries}):
            raise InvalidHandler(new.kind, f"cron entry {taken.pop()!r} has the name of one of {other.place}")
    for name in names:
        old = _registry.get(name)
        if old is not None and not _same_function(old, new):
            raise InvalidHandler(name, f"two functions have this kind: {old.place} and {new.place}")
    # If a module was reloaded, its functions register again. Remove the names that they no longer have.
    for name in [name for name, old in _registry.items() if _same_function(old, new)]:
        if _registry[name].kind == new.kind or name in names:
            del _registry[name]
    for name in names:
        _registry[name] = new


def _same_function(old: Handler[...], new: Handler[...]) -> bool:
    return (old.module, old.fn.__qualname__) == (new.module, new.fn.__qualname__)

"""Hooks: functions that the service calls around jobs and at both ends of a worker's life.

    @on_worker_start
    async def http() -> AsyncIterator[httpx.AsyncClient]:
        async with httpx.AsyncClient() as client:
            yield client

    @handler("page.fetch")
    async def fetch(url: str, client: httpx.AsyncClient = http.provided) -> None: ...

    @middleware
    def in_tenant(job: Job) -> Iterator[None]:
        with tenant(job.headers["tenant"]):
            yield

    @on_enqueue
    def of_tenant() -> dict[str, str]: ...

    @on_error
    def report(job: Job, error: Exception) -> None: ...

Each decorator registers its function in this process. A process that only enqueues jobs calls only the
hooks of `on_enqueue`.

Always true: what a start hook has made reaches functions as a parameter whose default is `hook.provided`. Such a
parameter is never part of a payload. A middleware cannot call a handler twice, because it only yields.

Elsewhere: when hooks run (worker/hooks.py); hooks in the tests of applications (inline/hooks.py).
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Concatenate, Final, Generic, NoReturn, Protocol, TypeVar, cast, overload

from supervisor.errors import InvalidHook, InvalidJob
from supervisor.model.annotations import inspected
from supervisor.model.job import Job
from supervisor.model.job_options import check_seconds

T = TypeVar("T")
StopFunction = TypeVar("StopFunction", bound=Callable[..., object])
Around = TypeVar("Around", bound=Callable[Concatenate[Job, ...], Iterator[None] | AsyncIterator[None]])
ErrorFunction = TypeVar("ErrorFunction", bound=Callable[Concatenate[Job, Any, ...], object])
EnqueueFunction = TypeVar("EnqueueFunction", bound=Callable[[], Mapping[str, Any] | None])

START_TIMEOUT_S: Final = 60.0
_MOST_TIMEOUT_S: Final = 86_400.0


class Provided:
    """The default of a parameter that a worker fills with what a start hook has made."""

    __slots__ = ("hook",)

    def __init__(self, hook: StartHook[Any]) -> None:
        self.hook: StartHook[Any] = hook

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(
            f"only a worker fills this parameter, with what the start hook {self.hook.name} has made: "
            f"pass it yourself in a direct call (there is no {name!r} here)"
        )

    def __repr__(self) -> str:
        return f"{self.hook.fn.__name__}.provided"


class Hook:
    """A function that the service calls.

    Attributes:
        fn: The function.
        name: Its module and name, for messages.
        takes: The start hooks whose values it takes, by parameter.
    """

    fn: Callable[..., Any]
    name: str
    takes: Mapping[str, StartHook[Any]]

    def __init__(self, fn: Callable[..., Any], *, given: int = 0) -> None:
        """Check *fn*, which gets *given* arguments by position."""
        if not callable(fn):
            raise InvalidHook(repr(fn), f"must be a function, not a {type(fn).__name__}")
        self.fn = fn
        self.name = f"{getattr(fn, '__module__', '?')}.{getattr(fn, '__qualname__', repr(fn))}"
        self.takes = provided_to(fn)
        parameters = inspected(fn).parameters.values()
        by_position = [one for one in parameters if one.kind in (one.POSITIONAL_ONLY, one.POSITIONAL_OR_KEYWORD)]
        if len(by_position) < given and not any(one.kind is one.VAR_POSITIONAL for one in parameters):
            raise InvalidHook(self.name, f"must take {given} arguments, but takes {len(by_position)}")
        for one in parameters:
            if one in by_position[:given] or one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD):
                continue
            if one.default is one.empty:
                raise InvalidHook(
                    self.name, f"nothing provides {one.name!r}: a default such as some_start_hook.provided is missing"
                )

    @property
    def yields(self) -> bool:
        """Whether it is a generator function."""
        return inspect.isgeneratorfunction(self.fn) or inspect.isasyncgenfunction(self.fn)

    @property
    def is_async(self) -> bool:
        """Whether it is an `async def` function."""
        return inspect.iscoroutinefunction(self.fn) or inspect.isasyncgenfunction(self.fn)

    def __repr__(self) -> str:
        return f"<hook {self.name}>"


class StartHook(Hook, Generic[T]):
    """A function that each worker calls before its first job; made by `on_worker_start`.

    Attributes:
        timeout: How many seconds it may take.
    """

    timeout: float

    def __init__(self, fn: Callable[..., Any], timeout: timedelta | float = START_TIMEOUT_S) -> None:
        super().__init__(fn)
        try:
            self.timeout = check_seconds("timeout", timeout, _MOST_TIMEOUT_S)
        except InvalidJob as error:
            raise InvalidHook(self.name, f"timeout: {error.reason}") from None
        self.__doc__ = fn.__doc__
        self.__module__ = fn.__module__

    @property
    def provided(self) -> T:
        """What the function has made in this worker. Use it as the default of a parameter, and nowhere else.

        It may be a parameter of a handler, of a middleware, or of another hook.
        """
        return cast(T, Provided(self))

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Call the function itself."""
        return self.fn(*args, **kwargs)


class StartDecorator(Protocol):
    """Turns a function into a StartHook. The value of a generator is what it yields."""

    @overload
    def __call__(self, fn: Callable[..., AsyncIterator[T]], /) -> StartHook[T]: ...
    @overload
    def __call__(self, fn: Callable[..., Coroutine[Any, Any, T]], /) -> StartHook[T]: ...
    @overload
    def __call__(self, fn: Callable[..., Iterator[T]], /) -> StartHook[T]: ...
    @overload
    def __call__(self, fn: Callable[..., T], /) -> StartHook[T]: ...


@dataclass(slots=True)
class Hooks:
    """The hooks of a process, each list in the order of declaration.

    Attributes:
        life: The hooks of start and stop.
        around: The middleware.
        errors: What is called with failed attempts.
        enqueues: What gives headers to new jobs.
    """

    life: list[Hook] = field(default_factory=list)
    around: list[Hook] = field(default_factory=list)
    errors: list[Hook] = field(default_factory=list)
    enqueues: list[Hook] = field(default_factory=list)


_hooks: Final = Hooks()


def hooks() -> Hooks:
    """Return the hooks of this process. The lists are live."""
    return _hooks


@overload
def on_worker_start(fn: Callable[..., AsyncIterator[T]], /) -> StartHook[T]: ...
@overload
def on_worker_start(fn: Callable[..., Coroutine[Any, Any, T]], /) -> StartHook[T]: ...
@overload
def on_worker_start(fn: Callable[..., Iterator[T]], /) -> StartHook[T]: ...
@overload
def on_worker_start(fn: Callable[..., T], /) -> StartHook[T]: ...
@overload
def on_worker_start(*, timeout: timedelta | float) -> StartDecorator: ...
def on_worker_start(
    fn: Callable[..., Any] | None = None, /, *, timeout: timedelta | float = START_TIMEOUT_S
) -> StartHook[Any] | StartDecorator:
    """Call a function in each worker process before its first job. What it returns is for handlers: `hook.provided`.

    The function may be plain or async. If it yields once, what it yields is the value, and the rest runs when the
    worker stops. Hooks run one after the other, in the order of their declaration. If one raises, the worker does not
    start; the supervisor logs why and tries again.

    If several tries fail and no worker has ever started, the supervisor exits. A plain function may block. Context
    variables that it sets are visible in all jobs of the worker, except Flask's application context.

    Args:
        timeout: How long it may take, in seconds or as a timedelta. Then the worker is killed, and another one starts.
            After 15 s the log names the hook, as `worker.slow_start`.

    Raises:
        InvalidHook: It has a parameter that the worker cannot fill.
    """

    def declare(fn: Callable[..., Any], /) -> StartHook[Any]:
        made = StartHook[Any](fn, timeout)
        _add(_hooks.life, made)
        return made

    return cast(StartDecorator, declare) if fn is None else declare(fn)


def on_worker_stop(fn: StopFunction) -> StopFunction:
    """Call a function, plain or async, in each worker process that stops, when its jobs have ended.

    The last hook that was declared runs first. They share the time of the drain with the jobs. A worker that dies calls
    none of them.
    """
    hook = Hook(fn)
    if hook.yields:
        raise InvalidHook(hook.name, "is a generator, so calling it would run nothing: write it without yield")
    _add(_hooks.life, hook)
    return fn


def middleware(fn: Around) -> Around:
    """Run a generator function around each run of a handler. It gets the Job, and yields once: there the handler runs.

    The generator may be plain or async; both sorts wrap plain and async handlers. What the handler raises is raised at
    the `yield`. If the middleware raises something else, that decides how the run ends. If it raises nothing, the error
    of the handler still counts. The first middleware that was declared is the outermost.

    If it raises before the `yield`, the handler is not called. If it raises after a success, the attempt has failed.
    The handler sees its context variables, and its time counts towards the job's `timeout`.

    It wraps each job of a batch. The batch handler sees the context variables that were set for the last job.
    """
    hook = Hook(fn, given=1)
    if not hook.yields:
        raise InvalidHook(hook.name, "must yield once, at the place where the handler runs")
    _add(_hooks.around, hook)
    return fn


def on_error(fn: ErrorFunction) -> ErrorFunction:
    """Call a function, plain or async, with the Job and the exception of each attempt that failed.

    It is not called for `Retry`, `Snooze`, `Unavailable`, waits in steps, and runs that were cancelled or interrupted.
    A plain function is called in a thread. The outcome of the job does not depend on it.

    It may run for 5 s. If it fails, the log says `hook.failed`. A timeout of the job reaches it as a TimeoutError. It
    is not called if the process dies, or if the run has failed only because a need is unavailable.
    """
    hook = Hook(fn, given=2)
    if hook.yields:
        raise InvalidHook(hook.name, "is a generator, so calling it would run nothing: write it without yield")
    _add(_hooks.errors, hook)
    return fn


def on_enqueue(fn: EnqueueFunction) -> EnqueueFunction:
    """Call a plain function whenever this process enqueues jobs. It returns headers for them, such as their tenant.

    It is called once for each call that enqueues, in the caller's thread or task. A header that the job has itself
    stays, and one whose value is None is left out. Jobs that these jobs add inherit the headers. If the function
    raises, nothing is enqueued.

    Return each name always, with None if it has no value. In a handler, None stands for the running job's header of
    that name. If neither a hook nor the running job names any header, all that a job gets by `headers=` are inherited.

    In `drain` it sees only the context variables that the job has set, not those of the test. Unless the value is a
    text, the job must set another object than the one that the test has left there.
    """
    hook = Hook(fn)
    if hook.yields or hook.is_async:
        raise InvalidHook(hook.name, "must be a plain function, without async and yield: sync code enqueues too")
    if hook.takes:
        raise InvalidHook(hook.name, "cannot take what a start hook has made: it also runs outside of workers")
    _add(_hooks.enqueues, hook)
    return fn


def provided_to(fn: Callable[..., Any]) -> Mapping[str, StartHook[Any]]:
    """Return the start hooks whose values *fn* takes, by parameter."""
    parameters = inspected(fn).parameters.values()
    return {one.name: one.default.hook for one in parameters if isinstance(one.default, Provided)}


def _add(hooks: list[Hook], new: Hook) -> None:
    """Add *new*. If its module is imported again, it replaces the old one."""
    for index, old in enumerate(hooks):
        if old.name == new.name and "<locals>" not in new.name:
            hooks[index] = new
            return
    hooks.append(new)

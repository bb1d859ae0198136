"""A Django task with the options of a job: `@task(timeout=30)`, `write_receipt.using(ordering_key="customer:7")`.

The names are those of `@handler` and of an enqueue. Queue, priority and time have Django's own names: queue_name,
priority, run_after.

    OPTIONS of the backend  <  @task(...)  <  task.using(...)        each overrides those to its left

`task` is Django's own decorator, with types for these options. It is the same one for all releases of Django.

Always true: an option that does not exist is a TypeError where the task is defined.

Elsewhere: checking the values (backend.py); what the options do (docs/enqueue.md, docs/handlers.md).
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Final,
    Literal,
    ParamSpec,
    Protocol,
    TypedDict,
    TypeVar,
    Unpack,
    cast,
    overload,
)

from supervisor.django import interface

if TYPE_CHECKING:
    from supervisor.django.running import TaskContext
    from supervisor.model.backoff import Backoff, BackoffFunction
    from supervisor.model.cron import Cron
    from supervisor.model.job_options import AfterFailed, Enqueued, OnDead, Seconds, State
    from supervisor.model.new_job import OnConflict
    from supervisor.model.retry_on import RetryOn

    Plain = interface.Task
else:

    class _Plain:
        """Lets Django's class have type parameters at run time too."""

        def __getitem__(self, _: object) -> type:
            return interface.Task

    Plain = _Plain()

P = ParamSpec("P")
R = TypeVar("R")


class UsingOptions(TypedDict, total=False):
    """The options that `using` takes too. `help(supervisor.enqueue)` and docs/enqueue.md describe them."""

    max_attempts: int
    max_crashes: int
    timeout: Seconds
    headers: Mapping[str, Any]
    unique_key: str
    unique_for: Seconds
    unique_states: Iterable[State]
    on_conflict: OnConflict
    ordering_key: str
    on_dead: OnDead
    concurrency_key: str
    concurrency_limit: int
    rate_key: str
    rate_limit: int
    rate_period: Seconds
    rate_cost: int
    fair_key: str
    fair_weight: int
    after: Iterable[interface.TaskResult[..., Any] | Enqueued | int]
    after_failed: AfterFailed
    start_within: Seconds


class TaskOptions(UsingOptions, total=False):
    """The options of `@task`. Those added here say how workers run the task: `help(supervisor.handler)`."""

    kill_after: Seconds
    backoff: Backoff | BackoffFunction
    retry_on: RetryOn
    needs: str | Iterable[str]
    aliases: Iterable[str]
    cron: str | Cron | Sequence[Cron]
    tz: str
    missed: Literal["skip", "once"] | int
    result_for: Seconds | None
    max_result_bytes: int
    rehearse: bool


FOR_JOBS: Final = frozenset(UsingOptions.__annotations__)
"""The options that a job is enqueued with."""
KNOWN: Final = frozenset(TaskOptions.__annotations__)
FOR_HANDLERS: Final = KNOWN - {"headers", "on_conflict", "after", "after_failed"}
"""The options that a worker must know before it runs the task."""
DEFAULTS: Final[Mapping[str, Any]] = {"max_attempts": 1, "result_for": 86_400}
"""As with Django's own backends, a task that raises an exception has failed, and its result can be read."""


@dataclass(frozen=True, slots=True, kw_only=True, init=False)
class Task(Plain[P, R]):
    """A task of Django, with `options`."""

    options: Mapping[str, Any] = field(default_factory=dict, hash=False)

    def __init__(self, *, options: Mapping[str, Any] | None = None, **given: Any) -> None:
        names = interface.Task.__dataclass_fields__
        own = {**(options or {}), **{name: value for name, value in given.items() if name not in names}}
        check_names(own, KNOWN, "@task")
        object.__setattr__(self, "options", own)
        interface.Task.__init__(self, **{name: value for name, value in given.items() if name in names})

    def using(
        self,
        *,
        priority: int | None = None,
        queue_name: str | None = None,
        run_after: datetime | None = None,
        backend: str | None = None,
        **options: Unpack[UsingOptions],
    ) -> Task[P, R]:
        """Return this task with other settings. Further *options* are those of an enqueue."""
        check_names(options, FOR_JOBS, "using()")
        given = {"priority": priority, "queue_name": queue_name, "run_after": run_after, "backend": backend}
        chosen: dict[str, Any] = {name: value for name, value in given.items() if value is not None}
        return replace(self, options={**self.options, **options}, **chosen)


class Decorator(Protocol):
    """Turns a function into a Task. `enqueue` then takes the parameters of the function."""

    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Task[P, R]: ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> Task[P, R]: ...


class ContextDecorator(Protocol):
    """The same for functions with a context, which callers of `enqueue` do not give."""

    @overload
    def __call__(self, function: Callable[Concatenate[TaskContext, P], Coroutine[Any, Any, R]], /) -> Task[P, R]: ...
    @overload
    def __call__(self, function: Callable[Concatenate[TaskContext, P], R], /) -> Task[P, R]: ...


@overload
def task(function: Callable[P, Coroutine[Any, Any, R]], /) -> Task[P, R]: ...
@overload
def task(function: Callable[P, R], /) -> Task[P, R]: ...
@overload
def task(
    *,
    priority: int = ...,
    queue_name: str = ...,
    backend: str = ...,
    takes_context: Literal[True],
    **options: Unpack[TaskOptions],
) -> ContextDecorator: ...
@overload
def task(
    *,
    priority: int = ...,
    queue_name: str = ...,
    backend: str = ...,
    takes_context: Literal[False] = False,
    **options: Unpack[TaskOptions],
) -> Decorator: ...
def task(function: Callable[..., Any] | None = None, /, **options: Any) -> Any:
    """Declare a function at the level of a module as a task: Django's `task`, with types for the options of jobs.

    Args:
        options: priority, queue_name, backend and takes_context as Django describes them, and those of TaskOptions.

    Raises:
        TypeError: An option does not exist.
        InvalidTask: An option, or the function, cannot be used.
    """
    made = cast("Callable[..., Any]", interface.task)
    return made(**options) if function is None else made(function, **options)


def check_names(options: Mapping[str, Any], known: frozenset[str], where: str) -> None:
    """Raise TypeError if one of *options* is not *known*."""
    for name in options:
        if name not in known:
            other = {"queue": "queue_name", "run_at": "run_after", "in_": "run_after"}.get(name)
            hint = f": use {other}" if other else f"; it takes {', '.join(sorted(known))}"
            raise TypeError(f"{where} got an unexpected option {name!r}{hint}")


def options_of(task: interface.Task[..., Any]) -> dict[str, Any]:
    """The options of *task*, with those of its backend and the defaults."""
    backend = task.get_backend()
    of_all = backend.options if issubclass(backend.task_class, Task) else {}  # other backends have other options
    return {**DEFAULTS, **of_all, **getattr(task, "options", {})}

"""Runs Django tasks as handlers: the kind of a task's jobs is its path, such as shop.mail.tasks.send_welcome.

    payload {"args": [7], "kwargs": {"lang": "en"}} --> the task's function --> its result, in Django's JSON

Always true: Django's signals task_started and task_finished are sent in the worker. task_finished comes once, with the
final attempt.

Elsewhere: finding the tasks (discovery.py); reading the result (results.py).
"""

from __future__ import annotations

from collections.abc import Callable
from inspect import iscoroutinefunction
from traceback import format_exception
from typing import Any, Final

from django.db import DEFAULT_DB_ALIAS, connections
from django.utils import timezone

from supervisor.django import backport, interface
from supervisor.django.context import TaskContext
from supervisor.django.database import queue_alias, worker_database
from supervisor.django.declaration import HANDLER_OPTIONS, options_of
from supervisor.django.interface import Task, TaskError, TaskResult, TaskResultStatus
from supervisor.django.results import new_result
from supervisor.errors import InvalidResult
from supervisor.model.handler import Handler, Job, handler, registry
from supervisor.model.keys import arguments_of_call, set_wrapped_arguments
from supervisor.model.outcome import Outcome, errors_in
from supervisor.model.retry_on import apply_retry_rules
from supervisor.model.transitions import JobEvent
from supervisor.patches import django_internals

_senders: Final[dict[str, type]] = {}


def declare(task: Task[..., Any]) -> Handler[Any]:
    """Make a handler of *task*. Raises InvalidHandler."""
    django_internals.patch.apply()
    options = {name: value for name, value in options_of(task).items() if name in HANDLER_OPTIONS}
    run = _async_function(task) if iscoroutinefunction(task.func) else _function(task)
    run.__module__, run.__name__, run.__qualname__ = task.func.__module__, task.name, task.func.__qualname__
    set_wrapped_arguments(run, arguments_of_call(task.func, task.takes_context))
    task_handler: Handler[Any] = handler(task.module_path, queue=task.queue_name, priority=-task.priority, **options)(
        run
    )
    task_handler.written = task.func
    if task_handler.steps is None:  # `run` takes the Job, but gives it only to a task that asks for it
        task_handler.expects_steps = task.takes_context
    return task_handler


def _function(task: Task[..., Any]) -> Callable[..., Any]:
    def run(job: Job, args: list[Any] = [], kwargs: dict[str, Any] = {}) -> Any:  # noqa: B006 - never changed
        result = _running_result(task, job, args, kwargs)
        sender = _sender(task)
        backport.send("task_started", sender, result)
        try:
            value = _normalize_result(job, task.func(*_context_args(task, job, result), *args, **kwargs))
        except BaseException as error:
            if _is_final_failure(job, error):
                backport.send("task_finished", sender, _mark_failed(result, error))
            raise
        backport.send("task_finished", sender, _mark_successful(result, value))
        return value

    return run


def _async_function(task: Task[..., Any]) -> Callable[..., Any]:
    async def run(job: Job, args: list[Any] = [], kwargs: dict[str, Any] = {}) -> Any:  # noqa: B006 - never changed
        result = _running_result(task, job, args, kwargs)
        sender = _sender(task)
        await backport.asend("task_started", sender, result)
        try:
            value = _normalize_result(job, await task.func(*_context_args(task, job, result), *args, **kwargs))
        except BaseException as error:
            if _is_final_failure(job, error):
                await backport.asend("task_finished", sender, _mark_failed(result, error))
            raise
        await backport.asend("task_finished", sender, _mark_successful(result, value))
        return value

    return run


def _sender(task: Task[..., Any]) -> type:
    """The class of the task's backend. Django would create another backend for each run, which has its own context."""
    path = interface.task_backends.settings[task.backend]["BACKEND"]
    return _senders.get(path) or _senders.setdefault(path, type(task.get_backend()))


def _context_args(task: Task[..., Any], job: Job, result: TaskResult[..., Any]) -> tuple[TaskContext, ...]:
    return (TaskContext(task_result=result, job=job),) if task.takes_context else ()


def _running_result(task: Task[..., Any], job: Job, args: list[Any], kwargs: dict[str, Any]) -> TaskResult[..., Any]:
    database = worker_database() or queue_alias() if len(connections.settings) > 1 else DEFAULT_DB_ALIAS
    return new_result(task, database, job.id, args, kwargs, enqueued_at=job.created_at, attempts=job.attempt)


def _normalize_result(job: Job, value: Any) -> Any:
    """What a task has returned, in Django's JSON. Another attempt would not help if it has no JSON form."""
    try:
        return interface.normalize_json(value)
    except (TypeError, ValueError) as error:
        raise InvalidResult(job.kind, str(error)) from error


def _is_final_failure(job: Job, error: BaseException) -> bool:
    """Whether the task has failed with *error*, and no further attempt follows."""
    if not errors_in(error):
        return False
    handler = registry()[job.kind]
    outcome = apply_retry_rules(Outcome.from_exception(error), error, handler.retry_on, job.attempt)
    if (outcome.event, outcome.reason) == (JobEvent.FAILED, "error") and handler.needs.unavailable_need("{}", error):
        return False
    return outcome.event == JobEvent.DEAD or (outcome.event == JobEvent.FAILED and job.attempt >= job.max_attempts)


def _mark_successful(result: TaskResult[..., Any], value: Any) -> TaskResult[..., Any]:
    django_internals.set_return_value(result, value)
    return _mark_finished(result, TaskResultStatus.SUCCESSFUL)


def _mark_failed(result: TaskResult[..., Any], error: BaseException) -> TaskResult[..., Any]:
    error_class = type(error)
    path = f"{error_class.__module__}.{error_class.__qualname__}"
    result.errors.append(TaskError(exception_class_path=path, traceback="".join(format_exception(error))))
    return _mark_finished(result, TaskResultStatus.FAILED)


def _mark_finished(result: TaskResult[..., Any], status: TaskResultStatus) -> TaskResult[..., Any]:
    object.__setattr__(result, "status", status)  # the class is frozen, and Django changes it in this way
    object.__setattr__(result, "finished_at", timezone.now())
    return result

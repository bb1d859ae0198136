"""Makes a handler of each task of an application."""

from collections.abc import Callable
from functools import cache
from typing import Any, Final

from supervisor.celery import database, internals, interrupting, lifecycle, receiver_errors
from supervisor.celery.check import check_application, check_repeated_signals
from supervisor.celery.choosing import chosen_application
from supervisor.celery.message import TaskMessage
from supervisor.celery.running import TaskRun, announce_dead_or_cancelled, hard_limit
from supervisor.celery.sending import rate_options
from supervisor.celery.signature import signature_of
from supervisor.core.model.ended import Ended
from supervisor.core.model.finders import finders, settings_checks
from supervisor.core.model.handler import Handler, Job, handler, registry
from supervisor.core.model.options import DEFAULT_MAX_CRASHES
from supervisor.core.model.task_rules import TaskRules
from supervisor.core.runtime import this_worker
from supervisor.core.runtime.log import get_logger

_CLEAN_UP_S: Final = 1.0
"""After a hard time limit, the time between SIGTERM and the kill of the worker. Celery allows 0.1 s."""

log = get_logger("celery")

_app: Any = None
_declared_names: set[str] = set()


def declare(path: str) -> None:
    """Declare the tasks of the application at *path*. If that is empty, it is one that sends its tasks here."""
    global _app
    if _app is None:
        with receiver_errors.collecting():
            _app = app = internals.load_application(path, chosen_application)
        database.close_own_connections()
        finders.add(lambda _: _declare_tasks())
        settings_checks.append(
            lambda left_open: [
                *check_application(app, is_guessed=not path),
                *(check_repeated_signals(left_open) if left_open else ()),
            ]
        )
        if this_worker.imports_handlers:
            lifecycle.prepare_workers(app, _declare_tasks)
    if not this_worker.imports_handlers:
        _declare_tasks()


def application() -> Any:
    """The application that `declare` has chosen, or None."""
    return _app


def _declare_tasks() -> None:
    for name in sorted(_app.tasks.keys() - _declared_names):
        _declared_names.add(name)
        task = _app.tasks[name]
        queue = _queue_of(task)
        task_handler = handler(
            name,
            queue=queue,
            max_attempts=1,
            max_crashes=DEFAULT_MAX_CRASHES if task.acks_late else 0,
            timeout=hard_limit(task),
            kill_after=_CLEAN_UP_S,
            retry_on={Exception: None},
            when_dead=_when_dead_handler(queue),
            steps=False,
            main_thread=True,
            **rate_options(task),
        )(_wrapper_of(name, task))
        task_handler.task_rules = _rules(at_most_once=not task.acks_late)
        task_handler.written = internals.argument_checker_of(task) or task_handler.fn


def _wrapper_of(kind: str, task: Any) -> Callable[..., None]:
    def run_task(
        job: Job, args: list[Any] | None = None, kwargs: dict[str, Any] | None = None, celery: str = "{}"
    ) -> None:
        """Run a task of Celery."""
        TaskRun(_app.tasks[job.kind], job, TaskMessage.of_job(job.id, job.kind, args, kwargs, celery)).perform()

    signature_of(kind, task).assign_to(run_task)
    return run_task


def announce_end(job: Job, ended: Ended) -> None:
    """Tell Celery that the job of a task is dead or cancelled."""
    announce_dead_or_cancelled(_app, job, ended)


def _rules(*, at_most_once: bool) -> TaskRules:
    max_tasks, max_kib = _read_limit("worker_max_tasks_per_child"), _read_limit("worker_max_memory_per_child")
    claims_singly = _app.conf.get("worker_disable_prefetch") or _read_limit("worker_prefetch_multiplier") == 1
    return TaskRules(
        at_most_once,
        interrupting.interrupt,
        interrupting.has_terminated,
        max_tasks,
        max_kib * 1024,
        may_prefetch=not (at_most_once and claims_singly),
    )


@cache
def _read_limit(setting: str) -> int:
    """The value of a limit, which may be text from an environment variable. 0 means that there is none."""
    try:
        value = _app.conf.get(setting) or 0
        return max(0, int(float(value)))
    except TypeError, ValueError, OverflowError:
        log.warning("celery.limit_ignored", reason=f"{setting} must be a number, not {value!r}")
        return 0


def _queue_of(task: Any) -> str:
    try:
        return internals.default_queue_of(task)
    except Exception:  # the route depends on the arguments, so each job brings its own
        return str(task.app.conf.task_default_queue)


def _when_dead_handler(queue: str) -> Handler[...]:
    """Each queue has its own, so that the supervisors of a task run its `when_dead` job too."""
    kind = f"celery.ended.{queue}"
    return registry().get(kind) or handler(kind, queue=queue, priority=-100, steps=False, main_thread=True)(
        announce_end
    )

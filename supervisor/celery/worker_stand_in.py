"""The object that receivers of signals get in place of Celery's worker and its consumer.

It describes the supervisor, but cannot change it. Anything that it lacks raises an AttributeError that names the
replacement, so `hasattr` and `getattr` with a default work.
"""

import logging
import os
from datetime import UTC, datetime
from functools import cache, cached_property
from types import SimpleNamespace
from typing import Any, Final, NoReturn

from celery.utils.nodenames import default_nodename
from celery.utils.timer2 import Timer

from supervisor.celery import pool_size
from supervisor.core.model.claims import ServedQueues
from supervisor.core.runtime import this_worker

_SETTING_BY_ATTRIBUTE: Final = {
    "time_limit": "task_time_limit",
    "soft_time_limit": "task_soft_time_limit",
    "max_tasks_per_child": "worker_max_tasks_per_child",
    "max_memory_per_child": "worker_max_memory_per_child",
    "prefetch_multiplier": "worker_prefetch_multiplier",
    "disable_rate_limits": "worker_disable_rate_limits",
    "redirect_stdouts": "worker_redirect_stdouts",
    "redirect_stdouts_level": "worker_redirect_stdouts_level",
    "scheduler": "beat_scheduler",
    "schedule_filename": "beat_schedule_filename",
}
_UNSET_OPTIONS: Final = ("autoscale", "beat", "logfile", "pidfile", "purge", "quiet", "statedb", "task_events")
_QUEUES_REMEDY: Final = "Choose the queues with `supervisor run --queues`, and pause one with `supervisor queues pause`"
_POOL_REMEDY: Final = "Set the pool's size with `--processes`. `app.control.inspect().stats()` lists its processes"
_REPLACEMENTS: Final = {
    "add_task_queue cancel_task_queue setup_queues": _QUEUES_REMEDY,
    "autoscaler max_concurrency min_concurrency": _POOL_REMEDY,
    "qos initial_prefetch_count": "Set `SUPERVISOR_PREFETCH`",
    "stop terminate shutdown": "Send SIGTERM to the supervisor, or call `sys.exit` in `worker_init` to fail its start",
    "event_dispatcher heart gossip": "There are no events. Use the dashboard, `/metrics` or `/livez`",
    "hub loop call_soon": "Use `sender.timer`, or start a thread",
    "blueprint steps": "Bootsteps do not run. Use the signal `worker_ready` or `worker_process_init`",
    "strategies update_strategies": "Use `app.tasks`, and register each task in `worker_init` at the latest",
}
_INSPECT_REMEDY: Final = "Read the state of workers with `app.control.inspect()`, and their settings from `app.conf`"


def _raise_unavailable(name: str, remedy: str) -> NoReturn:
    raise AttributeError(f"`{name}` of Celery's worker is not available in pg-supervisor. {remedy}")


class _Options(dict[str, Any]):
    """The options of `celery worker`. One that is not set is None, but `get` returns its caller's default."""

    def __missing__(self, name: str) -> None:
        return None


class _Pool(SimpleNamespace):
    def __getattr__(self, name: str) -> NoReturn:
        _raise_unavailable(f"pool.{name}", _POOL_REMEDY)


class _TaskConsumer(SimpleNamespace):
    def consuming_from(self, queue: Any) -> bool:
        options = this_worker.run_options
        return ServedQueues(options.queues, options.excluded_queues).include(getattr(queue, "name", queue))

    def __getattr__(self, name: str) -> NoReturn:
        _raise_unavailable(f"task_consumer.{name}", _QUEUES_REMEDY)


class WorkerStandIn:
    """The worker of *app*. It is also its own `consumer` and `controller`."""

    pool_cls = "solo"  # with "prefork", Celery would close Django's pools, which other jobs may be using

    def __init__(self, app: Any) -> None:
        run_options = this_worker.run_options
        self.app = app
        self.hostname = default_nodename(None)
        self.pid = os.getpid()
        self.controller = self.consumer = self
        self.startup_time = datetime.now(UTC)
        self.concurrency = pool_size.in_this_supervisor(app) or run_options.concurrency
        self.loglevel = logging.getLevelNamesMapping()[run_options.log_level.upper()]
        self.pool = _Pool(limit=self.concurrency, num_processes=self.concurrency)
        self.options = _Options(
            hostname=self.hostname, concurrency=self.concurrency, loglevel=self.loglevel, pool=self.pool_cls,
            pool_cls=self.pool_cls,
        )  # fmt: skip
        if "*" not in run_options.queues:
            self.options["queues"] = list(run_options.queues)
        if run_options.excluded_queues:
            self.options["exclude_queues"] = list(run_options.excluded_queues)

    def select_queues(self) -> None:
        """Let `app.amqp.queues.consume_from` show the supervisor's queues, as after `celery worker -Q` or `-X`."""
        if "*" not in (names := this_worker.run_options.queues):
            app_queues = self.app.amqp.queues
            app_queues.select([name for name in names if app_queues.create_missing or name in app_queues])
        elif excluded := this_worker.run_options.excluded_queues:
            self.app.amqp.queues.select([name for name in self.app.amqp.queues if name not in excluded])

    @property
    def task_consumer(self) -> _TaskConsumer:
        """Receivers of `worker_ready` read the queues here."""
        return _TaskConsumer(queues=list(self.app.amqp.queues.consume_from.values()))

    @cached_property
    def connection(self) -> Any:
        """A connection of kombu to the transport."""
        return self.app.connection_for_read()

    @property
    def timer(self) -> Any:
        """Calls functions later or repeatedly, in a thread of this process. A receiver may assign its own."""
        return vars(self)["timer"] if "timer" in vars(self) else _timer_of(os.getpid())

    @timer.setter
    def timer(self, timer: Any) -> None:
        vars(self)["timer"] = timer

    def __getattr__(self, name: str) -> Any:
        if name in _SETTING_BY_ATTRIBUTE:
            return self.app.conf[_SETTING_BY_ATTRIBUTE[name]]
        if name in _UNSET_OPTIONS:
            return None
        _raise_unavailable(
            name, next((text for names, text in _REPLACEMENTS.items() if name in names.split()), _INSPECT_REMEDY)
        )


@cache
def worker_of(app: Any) -> WorkerStandIn:
    """All signals get the same object, because receivers keep their own attributes on it."""
    return WorkerStandIn(app)


@cache
def _timer_of(_pid: int) -> Any:
    """A fork does not inherit the timer's thread."""
    return Timer()

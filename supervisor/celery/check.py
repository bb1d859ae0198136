"""Names what an application asks of Celery that has no meaning here, or another one.

`supervisor check` prints these remarks, and a supervisor logs them at its start. Each has a rule of
preflight/findings.py: "refused", "ignored" or "differs".

Always true: each changed setting of Celery's workers is named, unless it is known to hold.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from celery import Task, signals
from kombu.common import Broadcast

from supervisor.celery import beat, internals
from supervisor.celery.message import PICKLE
from supervisor.celery.transport import larger_runs_first, moved_queues

_NO_EVENTS: Final = "no events are sent, so Flower sees nothing; use `supervisor dashboard`"
_DEAD: Final = "a task that fails or outlasts its time limit is a dead job"
_INSTEAD: Final = {
    "worker_pool": "each task has the main thread of a process; set SUPERVISOR_PROCESSES",
    "worker_concurrency": "set SUPERVISOR_PROCESSES",
    "worker_prefetch_multiplier": "workers claim ahead only if jobs are short; see SUPERVISOR_PREFETCH",
    "worker_max_tasks_per_child": "set SUPERVISOR_MAX_JOBS",
    "worker_max_memory_per_child": "set SUPERVISOR_MAX_RSS_MB",
    "worker_soft_shutdown_timeout": "set SUPERVISOR_DRAIN_TIMEOUT_S",
    "worker_send_task_events": _NO_EVENTS,
    "task_send_sent_event": _NO_EVENTS,
    "task_acks_on_failure": _DEAD,
    "task_acks_on_timeout": _DEAD,
    "result_chord_expires": "unfinished chords are kept for 90 days, or for a longer result_expires",
    "beat_schedule_filename": "the times of the last runs are in the database",
}
_HOLD: Final = ("worker_disable_rate_limits", "worker_deduplicate_successful_tasks", "worker_hijack_root_logger")
_UNSENT: Final = (
    "heartbeat_sent", "task_unknown", "task_rejected",
    "worker_before_create_process",
)  # fmt: skip


def remarks(app: Any) -> Iterator[tuple[str, str]]:
    """Each remark on *app*, after its rule."""
    yield from _of_sending(app)
    for name, value in internals.changed_settings(app).items():
        if name in _INSTEAD or (name.startswith("worker_") and name not in _HOLD):
            yield "ignored", f"{name} = {value!r}: {_INSTEAD.get(name, 'the settings of the supervisor apply')}"
    for name in _UNSENT:
        if getattr(getattr(signals, name, None), "receivers", None):
            yield "ignored", f"the signal {name} is not sent; use worker_process_init or a hook of the supervisor"
    if any(app.steps.values()):
        yield "ignored", "bootsteps do not run; use worker_process_init"
    yield from _of_tasks(app)
    if (scheduler := beat.scheduler_of(app)) is not None:
        here = f"supervisors fire the schedules with {scheduler}: stop `celery beat`, or they fire twice"
        yield "differs", here if beat.is_ours(app) else "supervisors fire no schedules yet: keep `celery beat` running"
    yield "differs", "remote control: revoke, purge and inspect work; the other commands raise an error"


def _of_sending(app: Any) -> Iterator[tuple[str, str]]:
    conf = app.conf
    for one in internals.applications():
        if (one is app or one.main != "default") and not beat.has_moved(one):
            remedy = (
                'set broker_transport = "supervisor.celery:Transport", with a broker_url that has no + in its scheme'
            )
            yield "refused" if one is app else "ignored", f"the application {one.main!r} sends to its broker: {remedy}"
    if conf.task_protocol != 2:
        yield "refused", "task_protocol must be 2"
    if str(app.backend_cls or conf.result_backend).startswith("rpc"):
        yield "refused", 'the backend rpc needs a broker: set result_backend = "supervisor.celery:Backend"'
    if "supervisor.celery" in str(app.backend_cls or conf.result_backend):
        for name in sorted((conf.result_backend_transport_options or {}).keys() - {"global_keyprefix"}):
            yield "ignored", f"result_backend_transport_options has {name!r}, which is for the old backend"
    if _has_pickle(conf.accept_content):
        yield "ignored", "accept_content has pickle, but no task is sent or read with it"
    if conf.task_always_eager:
        yield "differs", "task_always_eager is on, so tasks run in their callers and become no jobs"
    if moved_queues(conf.broker_transport_options) is None:
        for name in sorted(conf.broker_transport_options.keys() - {"queues", "beat"}):
            yield "ignored", f"broker_transport_options has {name!r}, which is for the old broker"
    for queue in app.amqp.queues.values():
        if isinstance(queue, Broadcast):
            yield "refused", f"the queue {queue.alias!r} is a Broadcast, but a job runs in one worker"
        for name in sorted((queue.queue_arguments or {}).keys() - {"x-max-priority", "x-queue-type"}):
            yield "ignored", f"the queue {queue.name!r} has the argument {name}, which is for RabbitMQ"
    with app.connection_for_write(transport="supervisor.celery:Transport") as conn:
        ranked = any("x-max-priority" in (one.queue_arguments or {}) for one in app.amqp.queues.values())
        first = "larger, as on RabbitMQ" if larger_runs_first(conn.hostname, ranked) else "smaller, as on Redis"
    yield "differs", f"the priority that runs first is the {first}"


def _has_pickle(serializers: list[str]) -> bool:
    return "pickle" in serializers or PICKLE in serializers


def _of_tasks(app: Any) -> Iterator[tuple[str, str]]:
    found: dict[tuple[str, str], list[str]] = {}
    # Libraries bring such tasks along. Unless the application allows pickle, they have not run on Celery either.
    of_pickle = "refused" if _has_pickle([app.conf.task_serializer, *app.conf.accept_content]) else "differs"
    for name, task in sorted(app.tasks.items()):
        has_own = (task.Request, task.Strategy) != (Task.Request, Task.Strategy)
        for rule, text, applies in (
            (of_pickle, "it cannot be sent with pickle; use json", task.serializer == "pickle"),
            ("ignored", "its own Request or Strategy is not used", has_own),
            ("ignored", f"acks_on_failure_or_timeout is off, but {_DEAD}", task.acks_on_failure_or_timeout is False),
            ("ignored", "task_reject_on_worker_lost needs acks_late; without it, a crash leaves a dead job",
             task.reject_on_worker_lost and not task.acks_late),
            ("differs", "rate_limit holds for all workers together, and not for each", task.rate_limit),
        ):  # fmt: skip
            if applies and not name.startswith("celery."):
                found.setdefault((rule, text), []).append(name)
    for (rule, text), names in found.items():
        more = f" and {len(names) - 5} more tasks" if len(names) > 5 else ""
        yield rule, f"{', '.join(names[:5])}{more}: {text}"

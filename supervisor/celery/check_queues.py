"""The part of the check that reads an application's queues, and follows its tasks, routes and schedules to them."""

import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from kombu import Queue
from kombu.common import Broadcast
from kombu.transport.virtual.exchange import TopicExchange

from supervisor.celery import internals
from supervisor.celery.allow_list.entry import (
    NOTE,
    PROBLEM,
    UNKNOWN_FEATURE,
    WARNING,
    FeatureUse,
    unsupported,
)
from supervisor.celery.allow_list.queues import EXCHANGE_TYPES, OTHER_QUEUE_ARGUMENT, QUEUE_ARGUMENTS, QUEUE_OPTIONS
from supervisor.celery.transport import may_be_rabbitmq, queues_on_our_transport
from supervisor.core.model.handler import registry

_BROADCAST: Final = unsupported(
    "A Broadcast queue cannot work, because each job runs in one worker. Give each supervisor its own queue with "
    "`SUPERVISOR_QUEUES`, and send the task to each of these queues.",
    PROBLEM,
)
_EXCHANGE_TYPE: Final = unsupported("No task can be sent through it. Use a `direct` or `topic` exchange.", PROBLEM)
_NO_BINDING: Final = unsupported(
    "Its exchange and routing key lead to no queue. Add a queue with this binding to `task_queues`.", PROBLEM
)


class KnownCall(NamedTuple):
    """Options with which a task is sent. *source* names the task, route or schedule that has them."""

    source: str
    options: dict[str, Any]


def static_call_options(app: Any) -> Iterator[KnownCall]:
    """Yield the options of each task, static route and entry of `beat_schedule`, after routing."""
    for task in internals.own_tasks(app):
        yield KnownCall(task.name, _apply_routing(app, task.name, internals.options_of(task)))
    for pattern, route in internals.static_routes(app):
        yield KnownCall(f"the route {pattern!r}", _apply_routing(app, "", route))
    for name, entry in (app.conf.beat_schedule or {}).items():
        if isinstance(entry, dict) and entry.get("task") and not str(entry["task"]).startswith("celery."):
            task_options = internals.options_of(app.tasks[entry["task"]]) if entry["task"] in app.tasks else {}
            options = {**task_options, **(entry.get("options") or {})}
            yield KnownCall(f"the schedule {name!r}", _apply_routing(app, entry["task"], options))


def _apply_routing(app: Any, name: str, options: dict[str, Any]) -> dict[str, Any]:
    set_options = {key: value for key, value in options.items() if value is not None}
    try:
        if not name:
            return dict(app.amqp.router.expand_destination(dict(set_options)))
        return dict(app.amqp.router.route(dict(set_options), name, (), {}, app.tasks.get(name)))
    except Exception:  # a router that needs the arguments of the call, so the destination is unknown
        return {key: value for key, value in set_options.items() if key not in ("queue", "exchange", "routing_key")}


def uses(app: Any) -> Iterator[FeatureUse]:
    """Yield what the queues and routes of *app* use."""
    calls = list(static_call_options(app))
    routed_queues = [call.options["queue"] for call in calls if "queue" in call.options]
    queues = {queue.name: queue for queue in (*routed_queues, *app.amqp.queues.values())}
    moved_names = queues_on_our_transport(app.conf.broker_transport_options)
    maybe_rabbitmq = may_be_rabbitmq(app.conf.broker_url)
    for queue in queues.values():
        yield from _check_exchanges(queue)
        if moved_names is None or queue.name in moved_names:
            yield from _check_options(queue, maybe_rabbitmq)
    for call in calls:
        if not _is_bound(app, call.options):
            yield FeatureUse(_NO_BINDING, call.source, "the destination")


def _check_exchanges(queue: Any) -> Iterator[FeatureUse]:
    if isinstance(queue, Broadcast):
        yield FeatureUse(_BROADCAST, f"the queue {queue.alias!r}")
    for exchange in (binding.exchange for binding in _bindings_of(queue)):
        if exchange.type not in EXCHANGE_TYPES:
            yield FeatureUse(_EXCHANGE_TYPE, f"the queue {queue.name!r}", f"the exchange type {exchange.type!r}")


def _bindings_of(queue: Any) -> list[Any]:
    """Each has an `exchange` and a `routing_key`."""
    return [binding for binding in (queue, *queue.bindings) if binding.exchange]


def _check_options(queue: Any, maybe_rabbitmq: bool) -> Iterator[FeatureUse]:
    if isinstance(queue, Broadcast):
        return
    default_queue = Queue(queue.name)
    used_options = {
        name: QUEUE_OPTIONS.get(name, UNKNOWN_FEATURE)
        for name, _ in Queue.attrs
        if getattr(queue, name) not in (None, getattr(default_queue, name), {})
    }
    used_options |= {name: QUEUE_ARGUMENTS.get(name, OTHER_QUEUE_ARGUMENT) for name in queue.queue_arguments or {}}
    for name, entry in used_options.items():
        if not entry.applies_to(queue):
            continue
        had_no_effect = entry.rule == WARNING and not maybe_rabbitmq  # other brokers ignore these options too
        yield FeatureUse(entry._replace(rule=NOTE) if had_no_effect else entry, f"the queue {queue.name!r}", name)


def _is_bound(app: Any, options: dict[str, Any]) -> bool:
    """Whether a task with these *options* reaches a queue. It chooses the exchange as Celery's sender does."""
    queue, exchange, key = options.get("queue"), options.get("exchange"), options.get("routing_key")
    queue_exchange = queue.exchange if queue is not None else None
    exchange_type = options.get("exchange_type") or (queue_exchange.type if queue_exchange else "direct")
    if exchange_type == "direct" and not (exchange and key):
        return True
    if exchange is None and queue_exchange and queue is not None:
        exchange, key = queue_exchange, key or queue.routing_key
    name = getattr(exchange, "name", exchange)
    declared_queues = [
        candidate
        for candidate in (*app.amqp.queues.values(), queue)
        if candidate is not None and not candidate.no_declare
    ]
    bindings = [
        binding for candidate in declared_queues for binding in _bindings_of(candidate) if binding.exchange.name == name
    ]
    return not name or any(_matches(binding, key or "") for binding in bindings)


def _matches(binding: Any, key: str) -> bool:
    if binding.exchange.type == "topic":
        return bool(re.match(TopicExchange(None).key_to_pattern(binding.routing_key or ""), key))
    return bool(binding.exchange.type != "direct" or binding.routing_key == key)  # unknown types have their own finding


def check_skipped_queues(app: Any) -> Iterator[tuple[str, str]]:
    """Yield the finding for the queues that `celery worker` without `-Q` would not have worked on."""
    moved_names = queues_on_our_transport(app.conf.broker_transport_options)
    routed_queues = {call.options["queue"].name for call in static_call_options(app) if "queue" in call.options}
    # `app.amqp.queues` also has those that routing has added.
    declared_queues = set(app.amqp.Queues(app.conf.task_queues))
    skipped = sorted(name for name in routed_queues - declared_queues if moved_names is None or name in moved_names)
    if not skipped:
        return
    handler_queues = {
        handler.queue
        for kind, handler in registry().items()
        if kind not in app.tasks and not kind.startswith("celery.")
    }
    yield (
        "queues",
        f"the queue{'s' * (len(skipped) > 1)} {', '.join(map(repr, skipped))}: `celery worker` without `-Q` skips "
        "queues that are not in `task_queues`, so they may be meant for other machines. If you ran it with `-Q`, pass "
        f"the same list as `--queues`. If you ran it without, set `SUPERVISOR_QUEUES="
        f"{','.join(sorted(declared_queues | handler_queues))}`. To run all queues here, set `SUPERVISOR_QUEUES='*'`.",
    )

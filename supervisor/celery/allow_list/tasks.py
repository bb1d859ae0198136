"""The allow-list for the options of a task, the options of a call, and signals."""

from typing import Final

from supervisor.celery.allow_list.entry import (
    NOTE,
    PROBLEM,
    WARNING,
    build_allow_list,
    checked_separately,
    different,
    supported,
    unsupported,
)
from supervisor.celery.message import REGISTER_TYPES
from supervisor.core.model.options import DEFAULT_MAX_CRASHES

_ROUTING: Final = different(
    "An exchange and a routing key must lead to a queue in `task_queues`. Bindings that exist only in "
    "the broker are lost.",
    PROBLEM,
    when=checked_separately,
)
_SERIALIZER: Final = different(
    f"Every serializer works except pickle. Use `json` instead, and {REGISTER_TYPES}.", PROBLEM, when=checked_separately
)
_TIME_LIMIT: Final = different(
    "Time limits work, except with `SUPERVISOR_CELERY_THREADS`: a task in a thread cannot be interrupted.",
    WARNING,
    when=checked_separately,
)
_PRIORITY: Final = supported(
    "The order is that of your old broker. A larger number runs first if `broker_url` names RabbitMQ, or if the queue "
    "has a maximum priority and `broker_url` does not name Redis. Otherwise a smaller number runs first."
)
_DELIVERY_MODE: Final = different("Every job is durable, even if its message is transient.", None)
_COMPRESSION: Final = different("The job is stored uncompressed. PostgreSQL compresses large values itself.", None)
_DEPRECATED: Final = unsupported("These deprecated flags of AMQP have no effect.", None)
_SHARED_OPTIONS: Final = (
    ("queue exchange exchange_type routing_key", _ROUTING),
    ("time_limit soft_time_limit", _TIME_LIMIT),
    ("priority", _PRIORITY),
    ("serializer", _SERIALIZER),
    ("delivery_mode", _DELIVERY_MODE),
    ("compression", _COMPRESSION),
)

TASK_OPTIONS: Final = build_allow_list(
    ("name bind base shared lazy filter typing abstract backend trail resultrepr_maxsize expires", supported()),
    ("ignore_result store_errors_even_if_ignored store_eager_result track_started", supported()),
    ("pydantic pydantic_strict pydantic_context pydantic_dump_kwargs", supported()),
    ("max_retries default_retry_delay autoretry_for dont_autoretry_for retry_kwargs retry_backoff retry_backoff_max "
     "retry_jitter", supported("A retry is another attempt of the same job.")),
    ("throws", supported("An expected error leaves no dead job.")),
    *_SHARED_OPTIONS,
    ("rate_limit", different(
        "The limit applies to all workers together, not to each worker. To keep the same total rate, multiply it by "
        "the number of Celery workers that you ran.",
        when=lambda task: task.rate_limit and not task.app.conf.worker_disable_rate_limits,
    )),
    ("acks_late", different(
        "If its process crashes, the task runs again even without `reject_on_worker_lost`. After "
        f"{DEFAULT_MAX_CRASHES} crashes it is a dead job. Without `acks_late`, a task whose whole supervisor is killed "
        "fails with `WorkerLostError`, whereas Celery leaves it without a final state.",
        when=lambda task: task.acks_late,
    )),
    ("reject_on_worker_lost", different(
        "Only a task with `acks_late` runs again after a crash. Add `acks_late=True` if the task can safely run twice.",
        WARNING, when=lambda task: task.reject_on_worker_lost and not task.acks_late,
    )),
    ("retry_on_worker_lost", unsupported(
        "A crash does not cause a retry. Use `acks_late=True`, which runs the task again after a crash.",
        when=lambda task: task.retry_on_worker_lost and not task.acks_late,
    )),
    ("acks_on_failure_or_timeout", unsupported(
        "Turning this off has no effect: a task that fails or exceeds its hard time limit is a dead job, and is not "
        "delivered again. To retry it, use `autoretry_for` and `soft_time_limit`.",
        when=lambda task: task.acks_on_failure_or_timeout is False,
    )),
    ("acks_on_timeout", unsupported(
        "Turning this off has no effect: a task that exceeds its hard time limit is a dead job. To retry it, set "
        "`soft_time_limit`, and add `SoftTimeLimitExceeded` to `autoretry_for`.",
        when=lambda task: task.acks_late and not task.acks_on_timeout and task.acks_on_failure_or_timeout,
    )),
    ("acks_on_failure", unsupported(
        "Turning this off has no effect: a task that fails is a dead job, and goes to no dead-letter exchange.",
        NOTE, when=lambda task: not task.acks_on_failure and task.acks_on_failure_or_timeout,
    )),
    ("Request Strategy", unsupported(
        "Custom request and strategy classes are not used. Handle failures and timeouts in the task's `on_failure`."
    )),
    ("send_events", unsupported("No task sends events, whatever this option says.", None)),
    ("immediate mandatory", _DEPRECATED),
)  # fmt: skip
"""The keywords of `@app.task`, and the attributes of a task class."""

CALL_OPTIONS: Final = build_allow_list(
    ("args kwargs task_id countdown eta expires link link_error shadow headers ignore_result", supported()),
    ("add_to_parent router route_name result_cls declare retries", supported()),
    ("chain chord group_id group_index parent_id root_id reply_to task_type replaced_task_nesting stamped_headers",
     supported("Celery sets these itself, for the canvas.")),
    *_SHARED_OPTIONS,
    ("retry retry_policy", different(
        "A send is not retried if its commit may have succeeded, because the task could then run twice.", None
    )),
    ("argsrepr kwargsrepr", different(
        "These hide the arguments in the dashboard, the admin and the commands. The database still has them: to "
        "encrypt them there, set `SUPERVISOR_PAYLOAD_KEYS`.",
        None,
    )),
    ("connection producer publisher", different(
        "A connection that you create with kombu, rather than with the application, still sends to its broker.", None
    )),
    ("timeout confirm_timeout", unsupported("These timeouts of RabbitMQ have no effect.", None)),
    ("event_dispatcher", unsupported("No events are sent.", None)),
    ("immediate mandatory", _DEPRECATED),
)  # fmt: skip
"""The keywords of `apply_async` and `send_task`. Routes and schedules can have them too."""

SIGNALS: Final = build_allow_list(
    ("before_task_publish after_task_publish task_sent task_prerun task_postrun task_success task_retry task_failure "
     "task_internal_error task_revoked", supported()),
    ("import_modules worker_process_init worker_process_shutdown beat_init", supported()),
    ("setup_logging after_setup_logger after_setup_task_logger", supported()),
    ("task_received", different("It is sent in the process that runs the task, just before the task starts.", None)),
    ("celeryd_init celeryd_after_setup worker_init worker_ready worker_shutting_down worker_shutdown", different(
        "Each supervisor sends these once, but a worker that has to import the application itself repeats those before "
        "`worker_ready`. A receiver gets a stand-in for Celery's worker, so it can read the queues and the "
        "concurrency, but cannot change them."
    )),
    ("task_unknown", unsupported(
        "This signal is not sent. An unknown task waits for a supervisor that has it."
    )),
    ("task_rejected", unsupported("This signal is not sent. Use `task_failure`.")),
    ("heartbeat_sent", unsupported("This signal is not sent. For a liveness probe, use the supervisor's `/livez`.")),
    ("worker_before_create_process", unsupported("This signal is not sent. Use `worker_process_init`.")),
    ("beat_embedded_init", unsupported("This signal is not sent. Use `beat_init`.", NOTE)),
    ("user_preload_options", unsupported("Only the `celery` command sends this signal.", NOTE)),
    ("eventlet_pool_started eventlet_pool_preshutdown eventlet_pool_postshutdown eventlet_pool_apply",
     unsupported("These signals are not sent, because there is no eventlet pool.", NOTE)),
)  # fmt: skip

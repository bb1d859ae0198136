"""The allow-list for the settings of an application, and for the options of its transport and result backend."""

from typing import Any, Final

from celery import signals

from supervisor.celery import pool_size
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
from supervisor.celery.allow_list.tasks import CALL_OPTIONS, TASK_OPTIONS
from supervisor.celery.message import PICKLE, REGISTER_TYPES
from supervisor.celery.transport import queues_on_our_transport


def backend_of(app: Any) -> str:
    """The name or URL of the result backend of *app*."""
    return str(app.backend_cls or app.conf.result_backend)


def has_our_backend(app: Any) -> bool:
    """Whether *app* stores its results in the queue's database."""
    return "supervisor.celery" in backend_of(app)


def has_moved_all_queues(app: Any) -> bool:
    """Whether all queues of *app* have moved. Until then, settings for the old broker are still in use."""
    return queues_on_our_transport(app.conf.broker_transport_options) is None


def has_pickle(serializers: list[str]) -> bool:
    """Whether *serializers* name pickle."""
    return "pickle" in serializers or PICKLE in serializers


def _has_logging_signal() -> bool:
    return any(
        signal.receivers
        for signal in (signals.setup_logging, signals.after_setup_logger, signals.after_setup_task_logger)
    )


def _prefixed(prefix: str, names: str) -> str:
    return " ".join(f"{prefix}_{name}" for name in names.split()) + " "


TASK_DEFAULTS: Final = {
    "task_default_rate_limit": "rate_limit",
    "task_default_priority": "priority",
    **{f"task_{option}": option for option in (
        "serializer", "time_limit", "soft_time_limit", "acks_late", "reject_on_worker_lost", "retry_on_worker_lost",
        "acks_on_failure_or_timeout", "acks_on_failure", "acks_on_timeout",
    )},
}  # fmt: skip
"""The settings that are the default of a task option. The check reports them with the tasks that they apply to."""

_OTHER_BACKENDS: Final = (
    "override_backends arangodb_backend_settings couchbase_backend_settings mongodb_backend_settings "
    + _prefixed("azureblockblob", "container_name retry_initial_backoff_sec retry_increment_base retry_max_attempts "
                "base_path connection_timeout read_timeout")
    + _prefixed("cache", "backend backend_options")
    + _prefixed("cassandra", "entry_ttl keyspace port read_consistency servers bundle_path table write_consistency "
                "auth_provider auth_kwargs options")
    + _prefixed("cosmosdbsql", "database_name collection_name consistency_level max_retry_attempts max_retry_wait_time")
    + _prefixed("database", "url engine_options engine_callback short_lived_sessions table_schemas table_names "
                "create_tables_at_setup")
    + _prefixed("elasticsearch", "retry_on_timeout max_retries timeout save_meta_as_text")
    + _prefixed("gcs", "bucket project base_path ttl")
    + _prefixed("redis", "backend_use_ssl db host max_connections username password port socket_timeout "
                "socket_connect_timeout retry_on_timeout socket_keepalive")
    + _prefixed("s3", "access_key_id secret_access_key bucket base_path endpoint_url region")
)  # fmt: skip

_GENERAL: Final = (
    ("imports include timezone enable_utc", supported()),
    ("accept_content", different(
        f"Tasks cannot be sent or read with pickle, even if this setting lists it. Use `json`, and {REGISTER_TYPES}.",
        WARNING, when=lambda app: has_pickle(app.conf.accept_content),
    )),
    (_prefixed("security", "certificate cert_store key key_password digest"),
     supported("The `auth` serializer signs and verifies tasks.")),
)  # fmt: skip

_TASKS: Final = (
    (_prefixed("task", "annotations ignore_result store_errors_even_if_ignored track_started remote_tracebacks "
               "repr_maxlevels allow_error_cb_on_chord_header eager_propagates store_eager_result"), supported()),
    (_prefixed("task", "default_queue default_exchange default_exchange_type default_routing_key create_missing_queues "
               "create_missing_queue_exchange_type queue_max_priority inherit_parent_priority"), supported()),
    ("task_queues task_routes", different(
        "`celery worker` without `-Q` works only on the queues in `task_queues`. If tasks are routed to other queues, "
        "a supervisor refuses to start until `SUPERVISOR_QUEUES` says which queues are meant for it.",
        WARNING, when=checked_separately,
    )),
    ("task_always_eager", different("Tasks run in their callers, as in Celery, so the supervisor gets no jobs.")),
    *((setting, TASK_OPTIONS[option]) for setting, option in TASK_DEFAULTS.items()),
    ("task_compression", TASK_OPTIONS["compression"]),
    ("task_default_delivery_mode", TASK_OPTIONS["delivery_mode"]),
    ("task_publish_retry task_publish_retry_policy", CALL_OPTIONS["retry"]),
    ("task_protocol", unsupported("Only protocol 2 works. Remove this setting.", PROBLEM)),
    ("task_default_queue_type task_create_missing_queue_type",
     unsupported("Every queue is as durable as the database.", NOTE, when=has_moved_all_queues)),
)  # fmt: skip

_WORKERS: Final = (
    ("worker_max_tasks_per_child worker_max_memory_per_child", supported("A worker checks these between tasks.")),
    ("worker_disable_rate_limits worker_deduplicate_successful_tasks", supported()),
    ("worker_redirect_stdouts worker_redirect_stdouts_level", supported()),
    ("worker_hijack_root_logger", different(
        "The handlers of the root logger are replaced only if the application connects a logging signal.", None
    )),
    ("worker_concurrency", different(
        "With the `prefork` pool, this is the number of worker processes, unless `SUPERVISOR_PROCESSES` or "
        "`SUPERVISOR_CELERY_THREADS` is set. If you chose another pool on the command line, set one of them.",
        when=pool_size.of_settings, unless_set="processes",
    )),
    ("worker_autoscaler", unsupported("A supervisor runs a fixed number of worker processes.", NOTE)),
    ("worker_pool", different(
        "`prefork` and `solo` work. With another pool, each worker process runs one task at a time, and there is one "
        "for each CPU. To run many tasks in one process, set `SUPERVISOR_CELERY_THREADS` to their number.",
        WARNING, when=lambda app: not pool_size.has_processes(app), unless_set="celery_threads",
    )),
    ("worker_prefetch_multiplier worker_disable_prefetch", different(
        "Workers prefetch only tasks that take a few milliseconds. A multiplier of 1 or `worker_disable_prefetch` "
        "turns that off, also for native handlers, unless all tasks have `acks_late` or `SUPERVISOR_PREFETCH` is set.",
        NOTE, unless_set="prefetch",
    )),
    ("worker_soft_shutdown_timeout worker_enable_soft_shutdown_on_idle", unsupported(
        "There is no cold shutdown. To say how long tasks with `acks_late` may continue after SIGTERM, set "
        "`SUPERVISOR_DRAIN_TIMEOUT_S`.",
        NOTE, unless_set="drain_timeout_s",
    )),
    (_prefixed("worker", "log_format log_datefmt task_log_format task_log_datefmt"), different(
        "Celery's log formats apply only if the application connects a logging signal, such as `after_setup_logger`. "
        "Otherwise the supervisor formats the log: set `SUPERVISOR_LOG_FORMAT`.",
        when=lambda _: not _has_logging_signal(), unless_set="log_format",
    )),
    ("worker_log_color", unsupported("To choose the style of the log, set `SUPERVISOR_LOG_FORMAT`.",
                                     NOTE, unless_set="log_format")),
    ("worker_direct", unsupported(
        "Workers have no queues of their own. Give each supervisor its own queue with `SUPERVISOR_QUEUES`."
    )),
    ("worker_state_db", unsupported("Revoked tasks are stored in the database, so no file is needed.", NOTE)),
    ("worker_eta_task_limit", unsupported("Tasks with an ETA wait in the database, not in a worker's memory.", NOTE)),
    ("worker_enable_remote_control", unsupported(
        "`revoke` and `inspect` use the database, so this setting cannot turn them off.", NOTE
    )),
    (_prefixed("worker", "timer timer_precision lost_wait proc_alive_timeout pool_putlocks "
               "pool_restarts pool_start_method enable_prefetch_count_reduction "
               "cancel_long_running_tasks_on_connection_loss detect_quorum_queues"),
     unsupported("The supervisor does not use Celery's consumer, timer or pool, so this has no effect.", NOTE)),
    ("worker_agent worker_consumer", unsupported("These classes of your own do not run.")),
    ("worker_send_task_events task_send_sent_event",
     unsupported("No events are sent, so Flower shows nothing. Use `supervisor dashboard`.", NOTE)),
    (_prefixed("event", "queue_expires queue_ttl queue_prefix queue_exclusive queue_durable serializer exchange"),
     unsupported("No events are sent.", NOTE)),
    (_prefixed("control", "queue_ttl queue_expires queue_exclusive queue_durable exchange"),
     unsupported("Remote control uses the database instead of queues.", NOTE, when=has_moved_all_queues)),
)  # fmt: skip

_BEAT: Final = (
    ("beat_schedule beat_scheduler beat_max_loop_interval beat_cron_starting_deadline", supported()),
    ("beat_sync_every", different("The scheduler saves its state after every task that it sends.")),
    ("beat_schedule_filename",
     unsupported("The times of the last runs are stored in the database, not in a file.", NOTE)),
    ("beat_enable_remote_control beat_remote_control_max_tick_age",
     unsupported("Beat does not answer `ping`. `supervisor doctor` reports a beat that fails.", NOTE)),
)  # fmt: skip

_BROKER: Final = (
    ("broker_transport",
     supported("Set it to `supervisor.celery:Transport`, or `broker_url` to `supervisor://`.")),
    ("broker_url broker_read_url broker_write_url", different(
        "Jobs go to the database. The URL decides the order of priorities, and names the broker for queues that have "
        "not moved yet. With `memory://`, tasks stay in memory in tests, and sending one is an error elsewhere.",
        PROBLEM, when=checked_separately,
    )),
    ("broker_transport_options", different("See the table of transport options.", None)),
    ("broker_pool_limit broker_pool_acquire_timeout", different(
        "These limit Celery's pool of producers, but not the number of database connections.", None
    )),
    (_prefixed("broker", "host port user password vhost use_ssl login_method failover_strategy heartbeat "
               "heartbeat_checkrate connection_timeout connection_retry connection_retry_on_startup "
               "connection_max_retries channel_error_retry native_delayed_delivery_queue_type"),
     unsupported("Settings for the old broker do not apply to the database. A supervisor always reconnects.",
                 NOTE, when=has_moved_all_queues)),
)  # fmt: skip

_RESULTS: Final = (
    ("result_backend", different(
        "Every backend works except `rpc://`, which needs a broker. Use `supervisor.celery:Backend`.",
        PROBLEM, when=lambda app: backend_of(app).startswith("rpc"),
    )),
    (_prefixed("result", "expires extended serializer accept_content compression cache_max chord_join_timeout "
               "chord_retry_interval backend_thread_safe"), supported()),
    ("result_backend_transport_options", different(
        "`supervisor.celery:Backend` uses only `global_keyprefix`. Other backends use all of their options.",
        WARNING, when=checked_separately,
    )),
    (_prefixed("result_backend", "always_retry max_retries base_sleep_between_retries_ms max_sleep_between_retries_ms"),
     different("With `supervisor.celery:Backend`, a worker always retries until the database is back.",
               when=has_our_backend)),
    ("result_chord_expires", unsupported(
        "`supervisor.celery:Backend` keeps an unfinished chord for 90 days, or for `result_expires` if that is longer.",
        when=has_our_backend,
    )),
    ("result_failure_expires", unsupported(
        "`supervisor.celery:Backend` keeps a failure for `result_expires`, like any other result.",
        NOTE, when=has_our_backend,
    )),
    ("result_exchange result_exchange_type result_persistent",
     unsupported("Only the `rpc://` backend uses these settings.", NOTE)),
    (_OTHER_BACKENDS, supported("These configure other result backends, which you can keep.")),
)  # fmt: skip

SECTIONS: Final = {
    "General": build_allow_list(*_GENERAL),
    "Tasks": build_allow_list(*_TASKS),
    "Workers": build_allow_list(*_WORKERS),
    "Beat": build_allow_list(*_BEAT),
    "Broker": build_allow_list(*_BROKER),
    "Results": build_allow_list(*_RESULTS),
}
SETTINGS: Final = {name: entry for section in SECTIONS.values() for name, entry in section.items()}

TRANSPORT_OPTIONS: Final = build_allow_list(
    ("queues", supported("The queues that have moved. Tasks of other queues go to `broker_url`.")),
    ("beat", supported("Whether supervisors run beat. By default they do, unless `queues` is set.")),
    ("max_retries interval_start interval_step interval_max connect_retries_timeout errback callback",
     unsupported("The database connection ignores these. To retry sends, set `task_publish_retry_policy`.", NOTE)),
    ("visibility_timeout", unsupported(
        "A task is never delivered again because it runs long or has a distant ETA, so this option is not needed.", NOTE
    )),
    ("queue_order_strategy", unsupported(
        "To prefer a queue, give it a weight in `SUPERVISOR_QUEUES`, as in `urgent*10,celery`.", unless_set="queues"
    )),
    ("priority_steps", unsupported("Each priority is a step of its own.", NOTE)),
    ("global_keyprefix queue_name_prefix", unsupported(
        "Queue names get no prefix, so applications that share a database would take each other's tasks. Give each "
        "application its own `SUPERVISOR_SCHEMA`.",
        unless_set="schema_",
    )),
    ("confirm_publish", unsupported("A task is always committed, at once or with your transaction.", NOTE)),
    ("socket_timeout socket_connect_timeout socket_keepalive socket_keepalive_options retry_on_timeout max_connections "
     "health_check_interval polling_interval wait_time_seconds fanout_prefix fanout_patterns sep master_name "
     "sentinel_kwargs region", unsupported("Only the old broker needs these options.", NOTE)),
)  # fmt: skip
"""The keys of `broker_transport_options`. While `queues` is set, the old broker gets the other keys."""
OTHER_TRANSPORT_OPTION: Final = unsupported("Options for the old broker have no effect.")

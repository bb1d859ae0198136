"""The settings, each with its type, its limits, a default and a description. docs/settings.md is made from them.

Always true: units are in the names (`_s`: seconds). The limits of a single setting are here. rules.py checks settings
against each other, and what a type cannot express.

Elsewhere: quotes and units (quoting.py); turning texts into values (values.py); environment variables and files
(environment.py).
"""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Annotated, Any, ClassVar, Final, Literal

from pydantic import AfterValidator, BeforeValidator, Field, SecretStr, ValidationInfo, field_validator
from pydantic_settings import (
    BaseSettings,
    EnvSettingsSource,
    InitSettingsSource,
    NoDecode,
    PydanticBaseSettingsSource,
    SettingsConfigDict,
)

from supervisor.compatibility import release_of
from supervisor.runtime.platform.cgroup import usable_cpus
from supervisor.settings.environment import PREFIX, variables_meant
from supervisor.settings.quoting import amount
from supervisor.settings.values import (
    ALL_QUEUES,
    QueueWeight,
    parse_queues,
    parse_topics,
    read_names,
    read_retention,
    runtime_dir,
)

#: How many jobs a worker claims in advance, beyond those that it runs.
PREFETCH: Final = 10
#: How many it claims in advance at most, if its jobs are short.
PREFETCH_SHORT: Final = 400

SecondsSetting = Annotated[float, Field(ge=0.01, le=366 * 86400, allow_inf_nan=False)]
Patience = Annotated[float, Field(ge=0.1, le=24 * 86400, allow_inf_nan=False)]  # PostgreSQL's limits end at 24.8 days
LeaseSetting = Annotated[float, Field(ge=0.1, le=366 * 86400, allow_inf_nan=False)]
SecondsOrZero = Annotated[float, Field(ge=0, le=366 * 86400, allow_inf_nan=False)]
RetryDelay = Annotated[float, Field(ge=0, le=30 * 86400, allow_inf_nan=False)]
SecondsKept = Annotated[float, Field(ge=0, le=36500 * 86400)]
RetentionRules = Annotated[tuple[tuple[str, SecondsKept], ...], NoDecode, BeforeValidator(read_retention)]
Queues = Annotated[
    tuple[QueueWeight, ...], NoDecode, BeforeValidator(lambda v: parse_queues(v) if isinstance(v, str) else v)
]


def _setting(meaning: str, default: Any = ..., *, says: str = "", **rest: Any) -> Any:
    """A field. *says* is the text for its default in docs/settings.md."""
    return Field(default, description=meaning, json_schema_extra={"says": says} if says else None, **rest)


def _computed(meaning: str, factory: Any, says: str, **rest: Any) -> Any:
    return Field(default_factory=factory, description=meaning, json_schema_extra={"says": says}, **rest)


class Fields(BaseSettings):
    """All settings of a supervisor, each checked on its own."""

    model_config: ClassVar[SettingsConfigDict] = SettingsConfigDict(
        env_prefix=PREFIX,
        frozen=True,
        extra="forbid",
        env_ignore_empty=True,
        hide_input_in_errors=True,
        validate_default=False,
        populate_by_name=True,
    )

    @classmethod
    def settings_customise_sources(
        cls,
        settings_cls: type[BaseSettings],
        init_settings: PydanticBaseSettingsSource,
        env_settings: PydanticBaseSettingsSource,
        dotenv_settings: PydanticBaseSettingsSource,
        file_secret_settings: PydanticBaseSettingsSource,
    ) -> tuple[PydanticBaseSettingsSource, ...]:
        """The sources of settings: arguments first, then environment variables, with clean values."""
        assert isinstance(env_settings, EnvSettingsSource)
        env_settings.env_vars = variables_meant(env_settings.env_vars)
        assert isinstance(init_settings, InitSettingsSource)
        # Before release 2.12 of pydantic-settings, an argument overrides a variable only if both have one name.
        if "schema_" in init_settings.init_kwargs:
            init_settings.init_kwargs[f"{PREFIX}SCHEMA"] = init_settings.init_kwargs.pop("schema_")
        return init_settings, env_settings

    @field_validator("*", mode="before")
    @classmethod
    def _read_amount(cls, value: object, info: ValidationInfo) -> object:
        return amount(value, info.field_name or "") if isinstance(value, str) else value

    # Database
    database_url: SecretStr | None = _setting(
        "Address of the database: a `postgresql://` URL or the `key=value` form. It may name several hosts.",
        None,
        says="an embedded PostgreSQL",
    )
    listen_database_url: SecretStr | None = _setting(
        "Direct address of the server for `LISTEN`. Set it if `SUPERVISOR_DATABASE_URL` leads through a pooler in "
        "transaction mode.",
        None,
        says="`SUPERVISOR_DATABASE_URL`",
    )
    databases: SecretStr | None = _setting(
        "[Several databases](fleet.md), in place of `SUPERVISOR_DATABASE_URL`: "
        "`eu=postgresql://db1/shop,us=postgresql://db2/shop`, or one on each line.",
        None,
        says="none",
    )
    listen_databases: SecretStr | None = _setting(
        "Direct addresses for `LISTEN`, in the same form, for those of `SUPERVISOR_DATABASES` behind a pooler.",
        None,
        says="none",
    )
    database_name: str | None = _setting(
        "Chooses one of `SUPERVISOR_DATABASES`, or names the only database. Metrics and logs carry the name, and "
        "`migrate` gives it a range of job ids. The option is `--database`.",
        None,
        says="none",
    )
    direct_hosts: Annotated[tuple[str, ...], NoDecode, BeforeValidator(read_names)] = _setting(
        "Hosts of these addresses that look like a pooler, but give each connection a session of its own: "
        "`db.internal,proxy:6432`. Never name a pooler in transaction mode.",
        (),
        says="none",
    )
    schema_: str = _setting(
        "Schema that contains the tables and functions.",
        "supervisor",
        validation_alias="SUPERVISOR_SCHEMA",
        pattern=r"^[a-z_][a-z0-9_]{0,47}$",
    )
    pool_size: int = _setting(
        "Database connections of each worker for the transactions of handlers. Each worker has one more for itself, "
        "one for steps and one for log lines.",
        2,
        ge=1,
        le=10,
    )
    connect_timeout_s: Patience = _setting("How long opening a connection may take.", 5.0)
    statement_timeout_s: Patience = _setting("How long one statement of the supervisor may take.", 15.0)
    wake: bool = _setting(
        "Wake workers by `LISTEN` and `NOTIFY`. If off, the supervisor polls for jobs. If off in all supervisors, "
        "enqueueing sends no notifications.",
        True,
    )
    poll_every_s: SecondsSetting = _setting("Longest time between two polls for jobs while `LISTEN` works.", 5.0)
    poll_without_listen_s: SecondsSetting = _setting(
        "Longest time between two polls for jobs while `LISTEN` does not work.", 1.0
    )

    # Jobs
    handlers: Annotated[tuple[str, ...], NoDecode, BeforeValidator(read_names)] = _setting(
        "Modules that contain your handlers, separated by commas. Each is normally imported once, before the workers "
        "are forked.",
        ("handlers",),
    )
    celery: str | None = _setting(
        "A [Celery application](from-celery.md) whose tasks run as jobs, as for `celery -A`: `proj.celery:app`. With "
        "it, `SUPERVISOR_HANDLERS` has no default.",
        None,
        says="none",
    )
    celery_threads: int | None = _setting(
        "Run Celery's tasks [in threads](from-celery.md#run-tasks-in-threads), this many in each worker. It overrides "
        "`SUPERVISOR_CONCURRENCY`.",
        None,
        says="one task at a time, in the main thread",
        ge=1,
        le=1000,
    )
    patches_off: Annotated[tuple[str, ...], NoDecode, BeforeValidator(read_names)] = _setting(
        "[Patches](patches.md) of Python and of libraries to switch off, separated by commas, or `all`.",
        (),
        says="none",
    )
    replay: Literal["inferred", "strict"] = _setting(
        "How [jobs of many steps](durable.md) are replayed, unless their handler has `replay=`. "
        "It also applies in tests.",
        "inferred",
    )
    queues: Queues = _setting(
        "Queues to work on, with their weights: `critical*4,default*2,bulk`. `*` stands for all other queues.",
        (QueueWeight(ALL_QUEUES, 1),),
    )
    processes: int = _computed(
        "Number of worker processes.", usable_cpus, "the number of processors that this process may use", ge=1, le=1024
    )
    concurrency: int = _setting("How many jobs one worker runs at the same time.", 10, ge=1, le=1000)
    prefetch: int | None = _setting(
        "How many jobs one worker may claim in advance, beyond those that it runs.",
        None,
        says=f"{PREFETCH}; for short jobs as many as start within 50 ms, at most {PREFETCH_SHORT}",
        ge=0,
        le=1000,
    )
    max_unacked: int = _setting(
        "A worker stops claiming when this many results wait to be stored.", 1000, ge=1, le=100_000
    )
    ageing_s: SecondsOrZero = _setting(
        "In every tenth claim, jobs that have waited for longer than this come before all others, the oldest "
        "first. `0` turns this off.",
        300.0,
    )
    kill_after_s: SecondsOrZero = _setting(
        "A worker that still runs a job this long after the job's timeout is killed.", 5.0
    )
    retry_base_s: RetryDelay = _setting(
        "The first retry of a job waits about twice this long. The wait doubles with each retry.", 1.0
    )
    retry_cap_s: RetryDelay = _setting(
        "Longest wait between two attempts of a job, before the random factor of 0.5 to 1.5.", 3600.0
    )
    unknown_kind_limit_s: SecondsOrZero = _setting(
        "A job that no worker has a handler for is dead after this time.", 86400.0
    )

    # Leases
    lease_s: LeaseSetting = _setting("How long a worker keeps its jobs if its lease is not renewed.", 30.0)
    renew_every_s: Annotated[float, Field(ge=0.01, le=122 * 86400, allow_inf_nan=False)] = _computed(
        "How often leases are renewed.", lambda data: data.get("lease_s", 30.0) / 3, "a third of `SUPERVISOR_LEASE_S`"
    )
    reap_every_s: SecondsSetting = _setting("How often the supervisor looks for expired leases.", 1.0)
    fence: bool = _setting(
        "If a lease cannot be renewed, stop its running jobs before another worker may take them.", True
    )

    # Processes
    drain_timeout_s: SecondsOrZero = _setting(
        "How long running jobs may continue after SIGTERM. The grace period of your platform must be longer.", 25.0
    )
    application_service: bool = _setting(
        "Whether [`supervisor_service`](fastapi.md#a-supervisor-in-the-lifespan) starts a supervisor in an "
        "application. Turn it off for tests, and where `supervisor run` runs the jobs.",
        True,
    )
    until_idle_s: SecondsSetting | None = _setting(
        "Exit with code 0 after this long in which [no job was running and none could be claimed]"
        "(service.md#run-until-there-is-nothing-to-do).",
        None,
        says="never",
    )
    termination_grace_s: SecondsSetting | None = _setting(
        "Grace period of your platform: the time between its stop signal and its kill. If it is set and too short, "
        "the supervisor warns at its start.",
        None,
        says="not known",
    )
    restart_backoff_s: SecondsOrZero = _setting(
        "Delay before a worker is restarted when `SUPERVISOR_RESTART_BUDGET` is used up. It doubles with each crash.",
        0.1,
    )
    restart_backoff_cap_s: SecondsOrZero = _setting("Longest delay before a worker is restarted.", 5.0)
    restart_budget: int = _setting(
        "How many crashes of a worker within a minute are followed by an immediate restart.", 20, ge=0, le=10_000
    )
    max_jobs: int | None = _setting(
        "Recycle a worker after exactly this many jobs.", None, says="never", ge=1, le=1_000_000_000
    )
    max_rss_mb: int | None = _setting(
        "Replace a worker when its memory has grown by this many MiB since its start.",
        None,
        says="never",
        ge=1,
        le=1_000_000_000,
    )
    max_age_s: SecondsSetting | None = _setting("Replace a worker at this age.", None, says="never")

    # Storage
    keep_history_days: int = _setting(
        "How many days finished jobs stay in the history. `0` keeps no history.", 7, ge=0, le=36500
    )
    keep_dead_days: int = _setting("How many days dead jobs are kept, so that you can retry them.", 30, ge=1, le=36500)
    keep_cancelled_days: int | None = _setting(
        "How many days cancelled jobs are kept, expired ones included.",
        None,
        says="as `SUPERVISOR_KEEP_DEAD_DAYS`",
        ge=1,
        le=36500,
    )
    keep_history_by: RetentionRules = _setting(
        "Shorter or longer times for the finished jobs of some kinds and queues: `kind:ping=1h,queue:billing=365d`. "
        "A kind goes before a queue. A job may stay a quarter of its time longer, or ten minutes; one with the longest "
        "time a day.",
        (),
        says="none",
    )
    keep_dead_by: RetentionRules = _setting(
        "Shorter or longer times for dead and cancelled jobs, in the form of `SUPERVISOR_KEEP_HISTORY_BY`.",
        (),
        says="none",
    )
    keep_log_days: int = _setting(
        "How many days the database keeps what handlers log. `0` stores nothing. See "
        "[logs.md](logs.md#lines-kept-with-the-job).",
        7,
        ge=0,
        le=36500,
    )
    payload_keys: SecretStr | None = _setting(
        "Keys that encrypt payloads, results and steps, separated by commas. The first one encrypts, and all of them "
        "decrypt. Set it for every program that adds jobs or reads results too. See [encryption.md](encryption.md).",
        None,
        says="nothing is encrypted",
    )
    as_release: Annotated[str, AfterValidator(release_of)] | None = _setting(
        "The release whose behaviour your handlers expect, such as `0.2`. It also applies in tests. "
        "See [upgrades.md](upgrades.md).",
        None,
        says="what the database has stored",
    )
    keep_payload: bool = _setting("Keep the payloads of jobs in the history. A `@workflow` decides that itself.", False)
    vacuum_rows: int = _setting(
        "The supervisor vacuums a table when its dead rows exceed this number plus a tenth of its live rows, at most "
        "every ten seconds. `0` leaves this to autovacuum.",
        100_000,
        ge=0,
        le=1_000_000_000,
    )
    rebuild_indexes_mb: int = _setting(
        "The supervisor rebuilds an index of its own tables when the index is larger than this and more than half of "
        "it is bloat. It rebuilds one index at a time, while jobs run. `0` turns this off.",
        64,
        ge=0,
        le=1_000_000,
    )

    # Events
    outbox_url: SecretStr | None = _setting(
        "Broker to which the events of the outbox are sent: `nats://`, `amqp://` or `kafka://`. If it is set, "
        "`supervisor run` includes a relay.",
        None,
        says="none",
    )
    outbox_source: str = _setting(
        "The attribute `source` of published events. Consumers identify an event by its source and id, so change "
        "it only while the outbox is empty.",
        "/pg-supervisor",
        min_length=1,
    )
    outbox_batch: int = _setting(
        "The most events that one relay has sent and the broker has not yet confirmed.", 500, ge=1, le=10_000
    )
    outbox_max_attempts: int = _setting(
        "An event is parked after the broker has refused it this often.", 10, ge=1, le=32_767
    )
    outbox_after_parking: Literal["hold", "pass"] = _setting(
        "What happens to later events with the key of a parked event: `hold` keeps them until the parked event is "
        "replayed or dropped, `pass` sends them.",
        "hold",
    )
    outbox_lease_s: LeaseSetting = _setting(
        "How long a relay keeps its parts of the outbox if its lease is not renewed.", 5.0
    )
    publish_timeout_s: Patience = _setting("How long the broker may take to confirm one event.", 10.0)
    consume_url: SecretStr | None = _setting(
        "Broker whose events become jobs. If it is set together with `SUPERVISOR_CONSUME`, `supervisor run` "
        "includes a consumer.",
        None,
        says="none",
    )
    consume: Annotated[
        tuple[tuple[str, str], ...],
        NoDecode,
        BeforeValidator(lambda v: parse_topics(v) if isinstance(v, str) else v),
    ] = _setting(
        "Topics, each with the kind of its jobs: `orders.created=order.created,payments.>=payment`.", (), says="none"
    )
    consume_in_order: bool = _setting(
        "Run the jobs of events with the same key one at a time, [in order](outbox.md#keep-the-order).",
        False,
    )
    consumer: str = _setting(
        "Name of the consumer. Consumers with the same name share the events, and the record of handled ones.",
        "pg-supervisor",
    )
    keep_sent_days: int = _setting(
        "How many days a record of published events is kept. `0` keeps none.", 1, ge=0, le=36500
    )
    keep_inbox_days: int = _setting(
        "How many days the inbox remembers an event as handled. Set it longer than the broker may take to deliver "
        "an event again.",
        7,
        ge=1,
        le=36500,
    )

    # Monitoring
    name: str = _computed(
        "Name of this supervisor in logs and views. `supervisor slots --name` selects supervisors by it.",
        socket.gethostname,
        "the host's name",
    )
    health_host: str = _setting(
        "Address on which the supervisor serves `/metrics`, `/livez` and `/readyz`.", "127.0.0.1", min_length=1
    )
    health_port: Annotated[int, Field(ge=0, le=65535)] | None = _setting(
        "Port of `/metrics`, `/livez` and `/readyz`. `0` or `off` turns them off; `auto` picks a free port and "
        "logs it.",
        9090,
    )
    dashboard_host: str = _setting(
        "Address of the dashboard. If others can reach it, you must set a token, or a user and a password.",
        "127.0.0.1",
        min_length=1,
    )
    dashboard_port: Annotated[int, Field(ge=0, le=65535)] | None = _setting(
        "Port of the dashboard. If it is set, `supervisor run` serves the dashboard too. `auto` picks a free port "
        "and logs it. `supervisor dashboard` uses 9180 if it is not set.",
        None,
        says="off",
    )
    dashboard_token: SecretStr | None = _setting(
        "Token for the dashboard, at least 16 characters. Enter it on the login page, or send it as "
        "`Authorization: Bearer`.",
        None,
        says="none",
    )
    dashboard_user: str | None = _setting(
        "User name for basic authentication at the dashboard.", None, says="none", min_length=1, pattern=r"^[^:]*$"
    )
    dashboard_password: SecretStr | None = _setting(
        "Password for basic authentication at the dashboard.", None, says="none"
    )
    dashboard_read_only: bool = _setting("The dashboard only shows data and offers no commands.", False)
    dashboard_allowed_hosts: Annotated[tuple[str, ...], NoDecode, BeforeValidator(read_names)] = _setting(
        "Host names, besides localhost, under which a dashboard without authentication answers. Name the hosts of "
        "a proxy in front of it.",
        (),
        says="none",
    )
    dashboard_root_path: str = _setting(
        "Path under which a proxy serves the dashboard, such as `/ops/jobs`. The proxy may strip this path or not.",
        "",
        says="none",
        pattern=r"^(/[A-Za-z0-9._~-]+)*$",
    )
    watch_every_s: SecondsSetting = _setting(
        "How often the supervisor reads the queues' figures for `/metrics`. It reads the figures of tables six times "
        "less often.",
        10.0,
    )
    target_age_s: SecondsSetting | None = _setting(
        "How long due jobs may wait. If it is set, `/metrics` says how many workers each queue needs for that "
        "(`supervisor_workers_wanted`).",
        None,
        says="off",
    )
    log_format: Literal["auto", "short", "console", "json"] = _setting(
        "[Format of the log](logs.md): `short`, `console` (every event), `json`, or `auto`, which is `short` on a "
        "terminal and `json` elsewhere.",
        "auto",
    )
    log_level: Literal["debug", "info", "warning", "error"] = _setting(
        "Lowest level that is logged: `debug`, `info`, `warning` or `error`.", "info"
    )
    traces: str = _setting(
        "OpenTelemetry spans of jobs, with the extra `otel`. `on` sets up a provider from the `OTEL_*` variables. "
        "`module:function` names your own function, which sets up a provider in each worker. See "
        "[traces.md](traces.md).",
        "off",
        pattern=r"^(off|on|[A-Za-z_]\w*(\.[A-Za-z_]\w*)*:[A-Za-z_]\w*)$",
    )
    trace_relation: Literal["link", "parent"] = _setting(
        "How the spans of a job's runs refer to the span that enqueued the job: `link` or `parent`.", "link"
    )
    run_dir: Path = _computed(
        "Directory for the sockets and metric files of the running supervisor.",
        runtime_dir,
        "`$XDG_RUNTIME_DIR/supervisor`, or a directory in the temporary directory",
    )

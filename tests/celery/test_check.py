"""What `supervisor check` says about an application, and that each finding ends when its advice is followed."""

import weakref
from unittest import mock

import pytest
from celery import Celery, bootsteps, signals
from celery.app import defaults
from kombu import Exchange, Queue
from kombu.common import Broadcast

from supervisor.celery import internals
from supervisor.celery.allow_list.entry import NOTE, PROBLEM, WARNING
from supervisor.celery.allow_list.tasks import TASK_OPTIONS
from supervisor.celery.check import check_application, check_choices
from supervisor.settings import Settings
from tests.celery.shop import SETTINGS

KEY = "A" * 43 + "="
TOPIC = Exchange("news", "topic")


def job():
    pass


@pytest.fixture(autouse=True)
def _as_caller():
    """These tests need no database."""


@pytest.fixture
def findings(monkeypatch, request):
    """The findings for an application with the task `job`."""
    for signal in vars(signals).values():
        if isinstance(signal, signals.Signal):  # other tests have left receivers
            monkeypatch.setattr(signal, "receivers", [])
            monkeypatch.setattr(signal, "sender_receivers_cache", weakref.WeakKeyDictionary())

    def find(conf=(), task=(), supervisor=(), *, base=SETTINGS, namespace=None, prepare=None):
        app = Celery("checked", set_as_current=False, fixups=[])
        request.addfinalizer(app.close)  # the transport reads the queues of all open applications
        app.config_from_object({**base, **dict(conf)}, namespace=namespace)
        monkeypatch.setattr(internals, "applications", lambda: [app])
        for shared in internals.own_tasks(app):
            del app.tasks[shared.name]
        app.task(name="job", shared=False, **dict(task))(job)
        if prepare:
            prepare(app)
        return list(check_application(app, Settings.load(**dict(supervisor))))

    return find


def schedule_of(task="job", **options):
    return {"task": task, "schedule": 60, "options": options}


@pytest.mark.parametrize(
    ("conf", "task", "supervisor", "is_refused"),
    [
        ({"task_serializer": "pickle"}, {}, {}, True),
        ({}, {"serializer": "pickle"}, {}, True),
        ({"task_protocol": 1}, {}, {}, True),
        ({"task_serializer": "pickle", "beat_schedule": {"a": schedule_of("foreign")}}, {}, {}, True),
        (
            {"task_serializer": "pickle", "beat_schedule": {}, "beat_scheduler": "redbeat.RedBeatScheduler"},
            {},
            {},
            True,
        ),
        ({"accept_content": ["json", "pickle"]}, {}, {}, False),
        ({"task_serializer": "pickle"}, {"serializer": "json"}, {}, False),
        ({"task_serializer": "pickle", "beat_schedule": {"a": schedule_of(serializer="json")}}, {}, {}, False),
        ({"beat_schedule": {"a": schedule_of(serializer="pickle"), "b": schedule_of()}}, {}, {}, False),
        ({"task_serializer": "pickle"}, {}, {"fire_schedules": False}, False),
        ({"task_serializer": "pickle", "broker_transport_options": {"beat": False}}, {}, {}, False),
    ],
)
def test_a_beat_that_cannot_send_any_task_is_refused(findings, conf, task, supervisor, is_refused):
    apps = []
    findings({"beat_schedule": {"a": schedule_of()}, **conf}, task, prepare=apps.append)
    refusals = [text for _, text in check_choices(apps[0], Settings.load(**supervisor))]
    assert ["cannot send any task" in text for text in refusals] == [True] * is_refused


def only(found):
    [(rule, text)] = found
    return rule, *text.split(": ", 1)


def if_known(setting, case):
    """A list with *case* if the installed Celery has *setting*, and otherwise an empty one."""
    return [case] if setting in defaults.DEFAULTS else []


def test_an_application_that_uses_only_supported_features_has_no_findings(findings):
    conf = {
        "worker_max_tasks_per_child": 50,
        "worker_max_memory_per_child": 200_000,
        "worker_redirect_stdouts": False,
        "task_time_limit": 60,
        "task_serializer": "yaml",
        "redis_max_connections": 5,
        "result_expires": 60,
        "task_queues": [Queue("celery", max_priority=9), Queue("feeds", TOPIC, "feed.#")],
        "task_routes": {"job": {"exchange": "news", "routing_key": "feed.rss"}},
        "broker_transport_options": {"beat": True},
        "own_setting": 1,
    }
    assert findings(conf, {"throws": (KeyError,), "autoretry_for": (OSError,), "ignore_result": True}) == []


@pytest.mark.parametrize(
    ("conf", "variable", "value", "level"),
    [
        ({"worker_concurrency": 8}, "processes", 8, NOTE),
        *(({"worker_pool": pool}, "celery_threads", 30, WARNING) for pool in ("threads", "gevent", "eventlet")),
        ({"worker_log_format": "%(message)s"}, "log_format", "json", NOTE),
        ({"broker_transport_options": {"queue_order_strategy": "priority"}}, "queues", "urgent*10,celery", WARNING),
        ({"broker_transport_options": {"global_keyprefix": "shop"}}, "schema", "shop", WARNING),
        *if_known("worker_soft_shutdown_timeout", ({"worker_soft_shutdown_timeout": 9}, "drain_timeout_s", 9, NOTE)),
    ],
    ids=lambda one: " ".join(one) if isinstance(one, dict) else "",
)
def test_a_finding_ends_when_the_variable_that_it_names_is_set(findings, conf, variable, value, level):
    rule, subject, advice = only(findings(conf))
    assert (rule, subject.startswith(*conf)) == (level, True)
    assert f"SUPERVISOR_{variable.upper()}" in advice
    assert findings(conf, supervisor={variable: value}) == []


@pytest.mark.parametrize(
    ("conf", "rule", "advice", "change"),
    [
        ({"task_protocol": 1}, PROBLEM, "Remove", {"task_protocol": 2}),
        ({"result_backend": "rpc://"}, PROBLEM, "supervisor.celery:Backend", SETTINGS),
        ({"broker_transport": "pyamqp"}, PROBLEM, "supervisor.celery:Transport", SETTINGS),
        ({"broker_url": "memory://"}, PROBLEM, "supervisor://", {"broker_url": "supervisor://"}),
        ({"task_serializer": "pickle"}, PROBLEM, "`json`", {"task_serializer": "json"}),
        ({"accept_content": ["json", "pickle"]}, WARNING, "`json`", {"accept_content": ["json"]}),
        (
            {"task_routes": {"job": {"exchange": "news", "routing_key": "feed.rss"}}, "task_queues": [Queue("celery")]},
            PROBLEM,
            "`task_queues`",
            {"task_queues": [Queue("celery"), Queue("feeds", TOPIC, "feed.*")]},
        ),
        (
            {"task_queues": [Queue("celery", Exchange("later", "x-delayed-message"))]},
            PROBLEM,
            "`direct`",
            {"task_queues": [Queue("celery", Exchange("later", "direct"))]},
        ),
        (
            {"task_queues": [Queue("celery"), Broadcast("all")]},
            PROBLEM,
            "its own queue",
            {"task_queues": [Queue("celery"), Queue("first"), Queue("second")]},
        ),
    ],
    ids=["protocol", "rpc", "transport", "memory", "pickle", "accept", "binding", "exchange type", "broadcast"],
)
def test_a_finding_ends_when_the_setting_is_changed_as_it_says(findings, conf, rule, advice, change):
    found, _, text = only(findings(conf))
    assert (found, advice in text) == (rule, True), text
    assert findings({**conf, **change}) == []


@pytest.mark.parametrize(
    "option", ["reject_on_worker_lost", *if_known("task_retry_on_worker_lost", ("retry_on_worker_lost"))]
)
def test_an_option_for_crashes_needs_acks_late(findings, option):
    rule, subject, advice = only(findings({f"task_{option}": True}))
    assert (rule, subject, "`acks_late=True`" in advice) == (WARNING, f"{option} (task_{option}) of job", True)
    assert only(findings({f"task_{option}": True}, {"acks_late": True}))[:2] == (NOTE, "acks_late of job")


@pytest.mark.parametrize(
    ("task", "rule"),
    [
        ({"Request": "proj:Request"}, WARNING),
        ({"Strategy": "celery_batches:strategy"}, WARNING),
        ({"acks_on_failure_or_timeout": False}, WARNING),
        ({"rate_limit": "1/s"}, NOTE),
        *if_known("task_acks_on_failure", ({"acks_on_failure": False}, NOTE)),
    ],
    ids=lambda one: " ".join(one) if isinstance(one, dict) else "",
)
def test_a_task_option_is_reported_with_its_task(findings, task, rule):
    assert only(findings(task=task))[:2] == (rule, f"{next(iter(task))} of job")


@pytest.mark.parametrize(
    ("options", "name", "on_rabbitmq"),
    [
        ({"message_ttl": 60}, "message_ttl", NOTE),
        ({"max_length": 5}, "max_length", WARNING),
        ({"queue_arguments": {"x-dead-letter-exchange": "dead"}}, "x-dead-letter-exchange", WARNING),
        ({"queue_arguments": {"x-queue-mode": "lazy"}}, "x-queue-mode", WARNING),
        ({"durable": False}, "durable", NOTE),
    ],
    ids=lambda one: one if isinstance(one, str) else "",
)
def test_a_queue_option_is_a_warning_only_if_the_old_broker_has_applied_it(findings, options, name, on_rabbitmq):
    conf, subject = {"task_queues": [Queue("celery", **options)]}, f"{name} of the queue 'celery'"
    assert only(findings({**conf, "broker_url": "amqp://old"}))[:2] == (on_rabbitmq, subject)
    assert only(findings({**conf, "broker_url": "redis://old"}))[:2] == (NOTE, subject)
    assert findings({**conf, "broker_url": "amqp://old", "broker_transport_options": {"queues": ["mail"]}}) == []


def test_settings_of_the_old_broker_are_notes_that_show_no_password(findings):
    conf = {"broker_password": "open-sesame", "broker_use_ssl": {"password": "open-sesame"}, "broker_heartbeat": 5}
    assert only(findings(conf))[:2] == (NOTE, "broker_heartbeat = 5, broker_use_ssl, broker_password")
    assert findings({**conf, "broker_transport_options": {"queues": ["mail"], "visibility_timeout": 60}}) == []


def test_settings_that_harm_no_task_are_notes(findings):
    conf = {"worker_send_task_events": True, "task_send_sent_event": True, "beat_schedule_filename": "/var/beat"}
    assert {rule for rule, _ in findings({**conf, "worker_state_db": "/var/state", "worker_pool": "solo"})} == {NOTE}


def test_a_setting_is_named_as_the_application_writes_it(findings):
    old = {"BROKER_TRANSPORT": SETTINGS["broker_transport"], "CELERYD_CONCURRENCY": 8}
    assert only(findings(base=old))[1] == "CELERYD_CONCURRENCY = 8 (worker_concurrency)"
    django = {"CELERY_BROKER_TRANSPORT": SETTINGS["broker_transport"], "CELERY_WORKER_CONCURRENCY": 8}
    assert only(findings(base=django, namespace="CELERY"))[1] == "CELERY_WORKER_CONCURRENCY = 8"


@mock.patch.dict(TASK_OPTIONS)  # restores the order too, which the generated page follows
def test_additions_of_a_newer_celery_get_a_warning(findings, monkeypatch):
    monkeypatch.setitem(defaults.DEFAULTS, "task_newest", False)
    del TASK_OPTIONS["trail"]
    assert findings() == []
    assert only(findings({"task_newest": True}))[:2] == (WARNING, "task_newest = True")
    assert only(findings(task={"trail": False}))[:2] == (WARNING, "trail of job")


def test_signals_that_are_not_sent_and_bootsteps_are_warnings(findings):
    def receiver(**_):
        pass

    signals.task_postrun.connect(receiver)
    signals.after_setup_logger.connect(receiver)
    assert findings({"worker_log_format": "%(message)s"}) == []
    assert only(findings(prepare=lambda app: app.steps["worker"].add(bootsteps.Step)))[:2] == (WARNING, "bootsteps")
    signals.heartbeat_sent.connect(receiver)
    assert only(findings())[:2] == (WARNING, "the signal heartbeat_sent")


@pytest.mark.parametrize(("conf", "task"), [({"task_time_limit": 60}, {}), ({}, {"soft_time_limit": 60})])
def test_a_time_limit_is_a_warning_with_threads(findings, conf, task):
    assert only(findings(conf, task, {"celery_threads": 8}))[:2] == (WARNING, "time_limit or soft_time_limit of job")
    assert findings(conf, task) == []


def test_beat_is_mentioned_only_while_celery_has_to_run_it(findings):
    conf = {"beat_schedule": {"a": schedule_of()}}
    assert findings(conf) == []
    rule, subject, advice = only(findings({**conf, "broker_transport_options": {"beat": False}}))
    assert (rule, subject, "keep `celery beat` running" in advice) == (NOTE, "beat", True)


def test_each_finding_about_pickle_links_to_its_replacement(findings):
    found = findings({"task_serializer": "pickle", "accept_content": ["pickle"], "beat_schedule": {"a": schedule_of()}})
    assert ["`register_type` (docs/reference/celery.md#" in text for _, text in found] == [True] * 3


def test_a_custom_serializer_is_a_note(findings):
    assert only(findings({"task_serializer": "sealed"}))[:2] == (NOTE, "the serializer 'sealed' of job")


def by_arguments(name, args, kwargs, options, task=None):
    return {"queue": args[0]}


@pytest.mark.parametrize(
    ("conf", "task"),
    [
        ({"task_routes": {"job": {"queue": "gpu"}}}, {}),
        ({"task_routes": {"another.service.*": "gpu"}}, {}),
        ({"task_routes": [lambda name, *_, **__: {"queue": "gpu"}]}, {}),
        ({"task_routes": [by_arguments, {"other": "gpu"}]}, {}),
        ({"task_annotations": {"job": {"queue": "gpu"}}}, {}),
        ({"beat_schedule": {"nightly": {"task": "job", "schedule": 60, "options": {"queue": "gpu"}}}}, {}),
        ({}, {"queue": "gpu"}),
    ],
    ids=["route", "pattern", "function", "failing function", "annotation", "schedule", "task option"],
)
@pytest.mark.filterwarnings("ignore:(?s).*task attribute")
def test_queues_that_celery_worker_would_skip_are_named(findings, monkeypatch, conf, task):
    monkeypatch.setattr("supervisor.celery.check_queues.registry", dict)
    conf = {"task_queues": [Queue("celery"), Queue("mail")], **conf}
    rule, subject, advice = only(findings(conf, task))
    assert (rule, subject, "`SUPERVISOR_QUEUES=celery,mail`" in advice) == ("queues", "the queue 'gpu'", True)
    assert findings(conf, task, {"exclude_queues": "gpu"}) == findings(conf, task, {"queues": "*"}) == []
    assert findings(conf, task, {"queues": "celery,mail"}) == []
    assert findings({**conf, "task_queues": [Queue("celery"), Queue("gpu")]}, task) == []


def test_a_serializer_of_a_route_or_schedule_is_checked(findings):
    schedule = {"nightly": schedule_of(serializer="pickle"), "hourly": schedule_of()}
    assert only(findings({"beat_schedule": schedule}))[1] == "the serializer 'pickle' of the schedule 'nightly'"
    routes = {"other.*": {"serializer": "pickle"}}
    assert only(findings({"task_routes": routes}))[1].startswith("the serializer 'pickle' of the route")


def test_the_prefetch_multiplier_does_not_fail_the_check(findings):
    rule, _, advice = only(findings({"worker_prefetch_multiplier": 1}))
    assert (rule, "SUPERVISOR_PREFETCH" in advice) == (NOTE, True)
    assert findings({"worker_prefetch_multiplier": 1}, supervisor={"prefetch": 0}) == []


def test_settings_of_a_scheduler_that_would_not_run_are_a_problem(findings):
    conf = {"redbeat_key_prefix": "shop"}
    assert only(findings(conf))[:2] == ("guess", "beat_scheduler")
    assert findings({**conf, "beat_scheduler": "redbeat.RedBeatScheduler"}) == []


@pytest.mark.parametrize("namespace", [None, "CELERY"])
def test_a_variable_that_overrides_the_backend_is_named_without_its_value(findings, monkeypatch, namespace):
    monkeypatch.setenv("CELERY_RESULT_BACKEND", "redis://:secret@127.0.0.1")
    base = {f"CELERY_{name.upper()}": value for name, value in SETTINGS.items()} if namespace else SETTINGS
    found = findings(base=base, namespace=namespace)
    assert only(found)[:2] == (WARNING, "the environment variable CELERY_RESULT_BACKEND")
    assert "secret" not in str(found)


def test_bootsteps_are_named(findings):
    class LivenessProbe(bootsteps.Step):
        pass

    assert "LivenessProbe" in str(findings(prepare=lambda app: app.steps["consumer"].add(LivenessProbe)))


def test_the_check_does_not_write_to_a_file_backend(findings, tmp_path):
    assert findings({"result_backend": f"file://{tmp_path}/missing"}) == []

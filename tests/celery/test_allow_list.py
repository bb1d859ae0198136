"""The allow-list has every setting, option and signal of the installed Celery. `make lowest` installs Celery 5.3."""

import inspect
import re

import pytest
from celery import Celery, Task, signals
from celery.app import autoretry, defaults
from celery.app.amqp import AMQP
from kombu import Queue
from kombu.transport.base import RABBITMQ_QUEUE_ARGUMENTS

from supervisor.celery import internals
from supervisor.celery.allow_list.queues import QUEUE_ARGUMENTS, QUEUE_OPTIONS
from supervisor.celery.allow_list.settings import SETTINGS, TRANSPORT_OPTIONS
from supervisor.celery.allow_list.tasks import CALL_OPTIONS, SIGNALS, TASK_OPTIONS
from supervisor.settings import Settings
from tests.celery import shop

TABLES = [SETTINGS, TRANSPORT_OPTIONS, TASK_OPTIONS, CALL_OPTIONS, QUEUE_OPTIONS, QUEUE_ARGUMENTS, SIGNALS]
ENTRIES = {entry for table in TABLES for entry in table.values()}


@pytest.fixture(autouse=True)
def _as_caller():
    """These tests need no database."""


def keywords(*functions):
    parameters = [one for function in functions for one in inspect.signature(function).parameters.values()]
    return {one.name for one in parameters if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)} - {"self"}


def task_options():
    of_retries = re.findall(r"getattr\(task, '(\w+)'", inspect.getsource(autoretry))
    return {
        *internals.task_options(),
        *dict(Task.from_config),
        *internals.options_of(shop.add),
        *keywords(Celery._task_from_fun) - {"fun"},
        *set(of_retries) - {"override_max_retries"},
    }


def call_options():
    sender = AMQP(shop.app).send_task_message
    return keywords(Task.apply_async, Celery.send_task, sender) - {"name", "message"}


@pytest.mark.parametrize(
    ("table", "of_celery", "example"),
    [
        pytest.param(SETTINGS, lambda: set(defaults.DEFAULTS), "worker_pool", id="settings"),
        pytest.param(TASK_OPTIONS, task_options, "retry_backoff", id="task options"),
        pytest.param(CALL_OPTIONS, call_options, "retry_policy", id="call options"),
        pytest.param(QUEUE_OPTIONS, lambda: {*dict(Queue.attrs), *keywords(Queue)}, "durable", id="queue options"),
        pytest.param(
            QUEUE_ARGUMENTS,
            lambda: {name for name, _ in RABBITMQ_QUEUE_ARGUMENTS.values()},
            "x-expires",
            id="queue arguments",
        ),
        pytest.param(
            SIGNALS,
            lambda: {name for name, one in vars(signals).items() if isinstance(one, signals.Signal)},
            "worker_ready",
            id="signals",
        ),
    ],
)
def test_each_name_of_celery_is_classified(table, of_celery, example):
    assert example in of_celery()
    assert of_celery() - table.keys() == set(), "classify these in supervisor/celery/allow_list"


def test_each_old_setting_name_stands_for_a_classified_setting():
    assert {defaults._TO_NEW_KEY[old] for old in defaults._OLD_SETTING_KEYS} <= SETTINGS.keys()


def test_only_supported_features_go_without_an_explanation():
    assert [entry for entry in ENTRIES if entry.support != "supported" and not entry.text.endswith(".")] == []
    assert [entry for entry in ENTRIES if entry.support == "supported" and entry.rule is not None] == []


def test_the_advice_names_settings_that_the_supervisor_has():
    variables = {f"SUPERVISOR_{name.upper().rstrip('_')}": name for name in Settings.model_fields}
    for entry in ENTRIES:
        named = re.findall(r"SUPERVISOR_[A-Z_]+", entry.text)
        assert set(named) <= variables.keys(), entry.text
        assert entry.unless_set in (None, *map(variables.get, named)), entry.text

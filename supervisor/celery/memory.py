"""Decides whether the broker URL `memory://` wins over `broker_transport`.

Test settings inherit `broker_transport`, and set `memory://` so that no task leaves the tests.

Always true: tasks stay in memory only if the settings or the process show that this is a test. Elsewhere they would be
lost, so a producer gets an error. A supervisor's own processes enqueue jobs.
"""

import os
import sys
from typing import Any, Final

from supervisor.celery import internals
from supervisor.core.runtime import this_worker
from supervisor.core.runtime.advice import warn
from supervisor.errors import SettingsInvalid

_MEMORY_URLS: Final = ("memory:", "memory://localhost")
_TEST_WARNING: Final = (
    "broker_url is memory:// and this seems to be a test, so tasks stay in memory. To enqueue them as jobs, set "
    'broker_url = "supervisor://". To turn this warning off, set broker_transport = None in your test settings'
)
_REFUSAL: Final = (
    'broker_url is memory://, so no supervisor would run the tasks. Set broker_url = "supervisor://". If this is a '
    'test, set result_backend = "cache+memory://" or broker_transport = None in its settings'
)


def uses_memory_transport(client: Any) -> bool:
    """Whether kombu's connection *client* must use kombu's in-memory transport. Raises SettingsInvalid."""
    if (client.hostname or "").rstrip("/") not in _MEMORY_URLS or this_worker.facts or this_worker.imports_handlers:
        return False
    settings = [app.conf for app in internals.applications() if app.configured]
    test_settings = [conf for conf in settings if conf.broker_write_url == client.hostname and _are_test_settings(conf)]
    if not (test_settings or _is_in_test_runner()):
        raise SettingsInvalid([_REFUSAL])
    if client.transport_options.get("queues") is not None and not test_settings:  # the URL names the old broker
        return False
    if not any(conf.task_always_eager for conf in test_settings):
        warn(_TEST_WARNING)
    return True


def has_placeholder_url(app: Any) -> bool:
    """Whether *app* has the URL `memory://`, although its settings are not those of tests."""
    conf = app.conf
    has_url = str(conf.broker_write_url).rstrip("/") in _MEMORY_URLS
    return has_url and not _are_test_settings(conf)


def _are_test_settings(conf: Any) -> bool:
    backend = (str(conf.result_backend), conf.cache_backend)
    return bool(conf.task_always_eager or backend[0].startswith("cache+memory") or backend == ("cache", "memory"))


def _is_in_test_runner() -> bool:
    """The mail outbox is no sign of Django's test runner: the locmem backend creates it in any process."""
    django_test_state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return "PYTEST_CURRENT_TEST" in os.environ or hasattr(django_test_state, "saved_data")

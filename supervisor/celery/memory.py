"""Decides whether the broker URL `memory://` wins over `broker_transport`.

Test settings inherit `broker_transport`, and set `memory://` so that no task leaves the tests. But release 0.4.0
ignored the URL, so a production application may have it as a placeholder, and its tasks must not be lost.

Always true: with SUPERVISOR_AS_RELEASE=0.4, tasks become jobs, unless both the settings and the process show that this
is a test. Without the variable, one of these signs is enough, and otherwise the database decides. If the database
cannot be asked, the caller gets an error.
"""

from __future__ import annotations

import os
import sys
from typing import Any, Final

from supervisor import compatibility
from supervisor.celery import database, internals, send_errors, store
from supervisor.errors import SchemaMissing
from supervisor.runtime import this_worker
from supervisor.runtime.advice import warn

COMPATIBILITY_POINT: Final = "memory_broker"
_MEMORY_URLS: Final = ("memory:", "memory://localhost")
_TEST_WARNING: Final = (
    "broker_url is memory:// and this seems to be a test, so tasks stay in memory. To enqueue them as jobs, set "
    'broker_url = "supervisor://". To turn this warning off, set broker_transport = None in your test settings'
)
_releases: Final[dict[str | None, str]] = {}  # by the URL of the database


def uses_memory_transport(client: Any) -> bool:
    """Whether kombu's connection *client* must use kombu's in-memory transport."""
    if (client.hostname or "").rstrip("/") not in _MEMORY_URLS or this_worker.facts or this_worker.imports_handlers:
        return False
    settings = [app.conf for app in internals.applications() if app.configured]
    test_settings = [conf for conf in settings if conf.broker_write_url == client.hostname and _are_test_settings(conf)]
    if client.transport_options.get("queues") is not None and not test_settings:  # the URL names the old broker
        return False
    chosen_release = compatibility.release_from_environment()
    if (
        chosen_release
        and COMPATIBILITY_POINT in compatibility.legacy_behaviours_of(chosen_release)
        and not (test_settings and _is_in_test_runner())
    ):
        _warn(f"tasks become jobs, as in release 0.4, while {compatibility.VARIABLE} is {chosen_release}")
        return False
    if test_settings or _is_in_test_runner():
        if not chosen_release and not any(conf.task_always_eager for conf in test_settings):
            warn(_TEST_WARNING)
        return True
    if not chosen_release and COMPATIBILITY_POINT in compatibility.legacy_behaviours_of(_expected_release()):
        _warn("tasks become jobs, as in release 0.4, until you run `supervisor migrate --as-release`")
        return False
    _warn("tasks stay in the memory of this process, and no supervisor runs them")
    return True


def has_placeholder_url(app: Any) -> bool:
    """Whether *app* has the URL `memory://`, although its settings are not those of tests and all queues have moved."""
    conf = app.conf
    has_url = str(conf.broker_write_url).rstrip("/") in _MEMORY_URLS
    return has_url and not _are_test_settings(conf) and conf.broker_transport_options.get("queues") is None


def _are_test_settings(conf: Any) -> bool:
    backend = (str(conf.result_backend), conf.cache_backend)
    return bool(conf.task_always_eager or backend[0].startswith("cache+memory") or backend == ("cache", "memory"))


def _is_in_test_runner() -> bool:
    """The mail outbox is no sign of Django's test runner: the locmem backend creates it in any process."""
    django_test_state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return "PYTEST_CURRENT_TEST" in os.environ or hasattr(django_test_state, "saved_data")


def _expected_release() -> str:
    if (url := os.environ.get("SUPERVISOR_DATABASE_URL")) not in _releases:
        with send_errors.as_kombu_errors(in_transaction=False), database.commit_with(None):
            try:
                _releases[url] = store.execute("celery_expected_release")[0][0]
            except SchemaMissing:  # producers may be upgraded before the database
                _releases[url] = "0.4"
    return _releases[url]


def _warn(effect: str) -> None:
    text = f'broker_url is memory://, so {effect}. Outside of tests, set broker_url = "supervisor://"'
    warn(text)

"""Chooses the application of a Django project that names none.

It is Celery's current application, if that sends its tasks here. Otherwise it is one that reads Django's settings,
sends its tasks here, and was current until another one was created. Any other may be a client of another service.
"""

import sys
from collections.abc import Iterator
from typing import Any

from supervisor.celery import internals


def chosen_application() -> Any:
    """The application whose tasks supervisors run, or None."""
    if _uses_our_transport(current := internals.current_application()):
        return current
    return next(
        (
            app
            for app in _formerly_current_apps()
            if _reads_django_settings(app) and _is_known_to_use_our_transport(app)
        ),
        None,
    )


def ambiguous_application() -> Any:
    """An application that sends its tasks here, and could be the project's own as well as a client. Or None."""
    if any(app.set_as_current and _reads_django_settings(app) for app in internals.applications()):
        return None
    return next(filter(_is_known_to_use_our_transport, _formerly_current_apps()), None)


def has_sending_application() -> bool:
    """Whether any application sends its tasks here."""
    return any(map(_is_known_to_use_our_transport, internals.applications()))


def check_unmoved_applications() -> Iterator[tuple[str, str]]:
    """Yield the findings for a Django project in which no application was chosen."""
    if has_sending_application():
        return
    conf = sys.modules["django.conf"]
    remedy = (
        'set CELERY_BROKER_TRANSPORT = "supervisor.celery:Transport" in the settings, with the prefix that they use'
    )
    if "supervisor" in str(getattr(sys.modules.get(conf.settings.SETTINGS_MODULE), "broker_transport", "")):
        yield (
            "refused",
            f"broker_transport: Django ignores settings in lower case, so no task has moved. Instead, {remedy}.",
        )
        return
    apps = [app for app in _formerly_current_apps() if _reads_django_settings(app)] or [internals.current_application()]
    if apps[0].main != "default" or hasattr(conf.settings, "CELERY_BROKER_URL"):
        yield "unmoved", f"broker_transport: To move the tasks, {remedy}."


def _formerly_current_apps() -> list[Any]:
    return sorted((app for app in internals.applications() if app.set_as_current), key=lambda app: str(app.main))


def _reads_django_settings(app: Any) -> bool:
    source = internals.settings_source(app)
    conf = sys.modules.get("django.conf")
    if source is None or conf is None:
        return False
    names = ("django.conf:settings", "django.conf.settings", conf.settings.SETTINGS_MODULE)
    return source is conf.settings or getattr(source, "__name__", source) in names


def _uses_our_transport(app: Any) -> bool:
    transport = str(app.conf.broker_transport or app.conf.broker_url).removeprefix("pg_")
    return transport.startswith(("supervisor.celery", "supervisor://"))


def _is_known_to_use_our_transport(app: Any) -> bool:
    try:
        return _uses_our_transport(app)
    except Exception:  # workers may lack the settings of a client, which raises this error again if it is used
        return False

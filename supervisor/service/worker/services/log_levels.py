"""Adopts the application's logging in a worker, and warns if its levels contradict SUPERVISOR_LOG_LEVEL.

Elsewhere: the loggers (core/runtime/application_log.py).
"""

import logging

from supervisor.core.runtime import application_log, log, secrets
from supervisor.core.settings import Settings

_has_warned = False


def adopt_logging(settings: Settings) -> None:
    """Route the application's logging to the worker's log. Warn if its levels hide lines that the settings ask for."""
    global _has_warned
    log.adopt_logging()
    secrets.remember_environment()  # the application may have loaded variables, as from a .env file
    if _has_warned or "log_level" not in settings.model_fields_set:
        return
    if stricter_setting := application_log.stricter_setting(getattr(logging, settings.log_level.upper())):
        _has_warned = True
        log.get_logger("worker").warning(
            "log.level_overridden",
            reason=f"SUPERVISOR_LOG_LEVEL is {settings.log_level}, but the application {stricter_setting}. "
            "Lines may be missing from the log and from `jobs logs`",
            remedy="change that in the application's logging settings, or raise SUPERVISOR_LOG_LEVEL",
        )

"""Whether a worker overrides the log levels, seeds and detached subprocesses of the application, as release 0.3.0 did.

Elsewhere: the loggers (runtime/application_log.py); the seeds (patches/seeds.py); subprocesses
(worker/leftovers/subprocesses.py).
"""

import logging
from typing import Final

from supervisor import compatibility
from supervisor.patches import seeds
from supervisor.runtime import application_log, log, this_worker
from supervisor.settings import Settings

_COMPATIBILITY_POINT: Final = "worker_process"
_warned_of_level = False


def adopt_logging(settings: Settings, *, after_start_hooks: bool = False) -> None:
    """Route the application's logging to the worker's log. Warn if its levels hide lines that the settings ask for."""
    global _warned_of_level
    log.adopt_logging()
    level = getattr(logging, settings.log_level.upper())
    stricter_setting = application_log.stricter_setting(level)
    if stricter_setting is None:
        return
    if _keeps_old_behaviour():
        if not after_start_hooks:  # release 0.3.0 overrode only what an import had set
            application_log.lower_levels(level)
    elif ("log_level" in settings.model_fields_set or _is_release_unknown()) and not _warned_of_level:
        _warned_of_level = True
        log.get_logger("worker").warning(
            "log.level_overridden",
            reason=f"SUPERVISOR_LOG_LEVEL is {settings.log_level}, but the application {stricter_setting}. "
            "Lines may be missing from the log and from `jobs logs`",
            remedy="change that in the application's logging settings, or raise SUPERVISOR_LOG_LEVEL. "
            f"With {compatibility.VARIABLE}=0.3, SUPERVISOR_LOG_LEVEL overrides the application, as in release 0.3",
        )


def renew_seeds() -> None:
    """Reseed the random number generators, so that workers do not share a sequence."""
    if seeds.reseed(even_if_seeded=_expects_0_3()) and _is_release_unknown():
        compatibility.warn_of_change(
            _COMPATIBILITY_POINT,
            None,
            ("an import has seeded numpy or torch, so all workers generate the same random numbers"),
        )


def detaches_sessions(kind: str) -> bool:
    """Whether a subprocess that a handler of *kind* has started in a new session outlives the worker."""
    if _expects_0_3():
        return False
    if _is_release_unknown():
        compatibility.warn_of_change(_COMPATIBILITY_POINT, kind, "a subprocess in a new session outlives its worker")
    return True


def _is_release_unknown() -> bool:
    """Whether the expected release is unknown. This never applies to Celery, which 0.3 did not support."""
    return this_worker.integration is None and compatibility.is_release_unknown()


def _keeps_old_behaviour() -> bool:
    return this_worker.integration is None and compatibility.is_kept(_COMPATIBILITY_POINT)


def _expects_0_3() -> bool:
    """Whether exactly 0.3 is expected. Release 0.2 did not touch seeds or subprocesses either."""
    return _keeps_old_behaviour() and compatibility.expected() == "0.3"

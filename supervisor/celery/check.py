"""Finds what an application uses of Celery that is unsupported here, or behaves differently.

`supervisor check` prints these findings, and a supervisor logs them when it starts. Each has a rule of
preflight/findings.py: "refused" if tasks cannot run, "ignored" if the application may break, and otherwise "differs".

Always true: a setting or option is reported unless the allow-list says that it works. No finding shows the value of a
setting that could hold a password.

Elsewhere: the classifications and their texts (allow_list/); queues and routes (check_queues.py); the guessed
application and scheduler (check_guesses.py).
"""

import os
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from celery import Task

from supervisor.celery import beat, beat_check, check_guesses, check_queues, database, internals, memory
from supervisor.celery.allow_list.entry import (
    NOTE,
    PROBLEM,
    UNKNOWN_FEATURE,
    WARNING,
    AllowListEntry,
    FeatureUse,
    different,
    unsupported,
)
from supervisor.celery.allow_list.settings import (
    OTHER_TRANSPORT_OPTION,
    SETTINGS,
    TASK_DEFAULTS,
    TRANSPORT_OPTIONS,
    has_moved_all_queues,
    has_our_backend,
    has_pickle,
)
from supervisor.celery.allow_list.tasks import SIGNALS, TASK_OPTIONS
from supervisor.celery.message import REGISTER_TYPES
from supervisor.core.runtime.formatting import first_few
from supervisor.core.settings import Settings

_MAX_NAMES: Final = 5
_PLAIN_SERIALIZERS: Final = (None, "json", "msgpack", "yaml", "pickle")
_FIRST_SIGNALS: Final = ("celeryd_init", "worker_init", "celeryd_after_setup")
_REPEATED_SIGNALS_TEXT: Final = (
    "Each new worker imports the application itself and calls these receivers, even while other workers run tasks. "
    "Move work that must happen once, such as resetting locks, to `worker_ready`."
)


def check_application(
    app: Any, settings: Settings | None = None, *, is_guessed: bool = False
) -> Iterator[tuple[str, str]]:
    """Yield the rule and the text of each finding for *app*.

    Args:
        app: The Celery application.
        settings: The supervisor's settings. By default they are read from the environment.
        is_guessed: Whether the user has not named the application.
    """
    settings = settings or Settings.load()
    uses = (
        *_check_settings(app),
        *_check_environment(app),
        *_check_transport(app),
        *_check_workers(app),
        *_check_tasks(app, settings),
        *_check_serializers(app),
    )
    for (entry, feature), users in _group_uses((*uses, *check_queues.uses(app))).items():
        if entry.rule is not None and entry.unless_set not in settings.model_fields_set:
            subject = f"{feature} of {first_few(users, _MAX_NAMES)}" if feature else ", ".join(users)
            yield entry.rule, f"{subject}: {entry.text}"
    yield from check_choices(app, settings)
    yield from check_guesses.check_other_applications(app, is_guessed=is_guessed)
    yield from check_guesses.check_scheduler(app)
    if beat.scheduler_of(app) is not None and not beat.runs_in_supervisors(app):
        yield NOTE, "beat: Supervisors do not send the scheduled tasks yet, so keep `celery beat` running."


def check_choices(app: Any, settings: Settings) -> Iterator[tuple[str, str]]:
    """Yield a finding for each choice that the user has yet to make. A supervisor does not start until then."""
    if settings.model_fields_set.isdisjoint(("queues", "exclude_queues")):
        yield from check_queues.check_skipped_queues(app)
    if settings.celery_in_requests is None and (problem := database.unchosen_request_transactions()) is not None:
        yield PROBLEM, problem
    if (problem := beat_check.refusal(app, settings)) is not None:
        yield PROBLEM, problem


def check_repeated_signals(left_open: Sequence[str] = ()) -> Iterator[tuple[str, str]]:
    """Yield the finding for an application that each worker imports itself, because of what is *left_open*."""
    if names := [name for name in internals.connected_signals() if name in _FIRST_SIGNALS]:
        cause = f" The import leaves this open, which processes cannot share: {', '.join(left_open)}."
        yield "repeated", f"{', '.join(names)}: {_REPEATED_SIGNALS_TEXT}{cause if left_open else ''}"


def _group_uses(uses: Iterable[FeatureUse]) -> dict[tuple[AllowListEntry, str], list[str]]:
    groups: dict[tuple[AllowListEntry, str], list[str]] = {}
    for use in dict.fromkeys(uses):
        groups.setdefault((use.entry, use.feature), []).append(use.used_by)
    return groups


def _check_settings(app: Any) -> Iterator[FeatureUse]:
    # The backend can also come from the environment or from the constructor.
    for name, value in {"result_backend": None, **internals.changed_settings(app)}.items():
        entry = SETTINGS.get(name, UNKNOWN_FEATURE)
        if name not in TASK_DEFAULTS and entry.applies_to(app):
            written_name = internals.name_as_written(app, name)
            value_text = f" = {value!r}" if isinstance(value, int | float) or name == "worker_pool" else ""
            yield FeatureUse(
                entry, f"{written_name}{value_text}" + ("" if name in written_name.lower() else f" ({name})")
            )


def _check_environment(app: Any) -> Iterator[FeatureUse]:
    """Celery prefers these variables to its settings."""
    effects = {}
    if not has_our_backend(app) and "supervisor.celery" in str(app.conf.get("result_backend")):
        effects["CELERY_RESULT_BACKEND"] = "`result_backend`, so results still go to the old backend"
    if not app.conf.broker_transport and str(app.conf.get("broker_url")).startswith("supervisor:"):
        for name in ("CELERY_BROKER_URL", "CELERY_BROKER_WRITE_URL"):
            effects[name] = "`broker_url`, so tasks still go to the old broker"
    for name, effect in effects.items():
        if (value := os.environ.get(name)) and not value.startswith("supervisor"):
            text = f"It overrides {effect}. Remove it from the environment of every process."
            yield FeatureUse(different(text, WARNING), f"the environment variable {name}")


def _check_transport(app: Any) -> Iterator[FeatureUse]:
    remedy = (
        'It sends its tasks to its old broker. Set `broker_transport = "supervisor.celery:Transport"`, and use a '
        "`broker_url` that has no `+` in its scheme."
    )
    for application in internals.applications():
        if (application is app or application.main != "default") and not beat.uses_our_transport(application):
            yield FeatureUse(
                unsupported(remedy, PROBLEM if application is app else WARNING), f"the application {application.main!r}"
            )
    if memory.has_placeholder_url(app) and beat.uses_our_transport(app):
        entry = different(
            'Outside of tests, sending a task with this URL is an error. Set `broker_url = "supervisor://"`.',
            PROBLEM,
        )
        yield FeatureUse(entry, "broker_url = 'memory://'")
    if has_moved_all_queues(app):
        for name in sorted(app.conf.broker_transport_options):
            yield FeatureUse(TRANSPORT_OPTIONS.get(name, OTHER_TRANSPORT_OPTION), f"broker_transport_options[{name!r}]")
    if has_our_backend(app):
        for name in sorted((app.conf.result_backend_transport_options or {}).keys() - {"global_keyprefix"}):
            entry = unsupported("Options for the old result backend have no effect.")
            yield FeatureUse(entry, f"result_backend_transport_options[{name!r}]")


def _check_workers(app: Any) -> Iterator[FeatureUse]:
    for name in internals.connected_signals():
        yield FeatureUse(SIGNALS.get(name, UNKNOWN_FEATURE), f"the signal {name}")
    if names := sorted({getattr(step, "__name__", str(step)) for steps in app.steps.values() for step in steps}):
        text = f"They do not run: {', '.join(names)}. Use the signal `worker_ready` or `worker_process_init`."
        yield FeatureUse(unsupported(text), "bootsteps")


def _check_tasks(app: Any, settings: Settings) -> Iterator[FeatureUse]:
    changed_settings = internals.changed_settings(app)
    setting_by_option = {option: setting for setting, option in TASK_DEFAULTS.items() if setting in changed_settings}
    default_task = internals.unregistered_task(app, "plain")
    unknown_options = sorted(internals.task_options() - TASK_OPTIONS.keys())
    time_limit_entry = unsupported(
        "A time limit cannot interrupt a task that runs in a thread. Run these tasks in a supervisor without "
        "`SUPERVISOR_CELERY_THREADS`."
    )
    for task in internals.own_tasks(app):
        for option, entry in TASK_OPTIONS.items():
            if entry.rule is None:  # nothing to report, and reading `backend` would create the backend
                continue
            if getattr(task, option, None) != getattr(Task, option, None) and entry.applies_to(task):
                yield FeatureUse(
                    entry,
                    task.name,
                    f"{option} ({setting_by_option[option]})" if option in setting_by_option else option,
                )
        for option in unknown_options:
            if getattr(task, option) != getattr(default_task, option):
                yield FeatureUse(UNKNOWN_FEATURE, task.name, option)
        limits = (task.time_limit, task.soft_time_limit, app.conf.task_time_limit, app.conf.task_soft_time_limit)
        if any(limits) and settings.celery_threads is not None:
            yield FeatureUse(time_limit_entry, task.name, "time_limit or soft_time_limit")


def _check_serializers(app: Any) -> Iterator[FeatureUse]:
    # Some libraries include tasks that use pickle. Unless the application accepts it, they never ran on Celery either.
    rule = PROBLEM if has_pickle([app.conf.task_serializer, *app.conf.accept_content]) else NOTE
    pickle_entry = unsupported(f"A task cannot be sent with this serializer. Use `json`, and {REGISTER_TYPES}.", rule)
    custom_entry = different(
        "The job stores the message as this serializer writes it. Unless that is JSON, the dashboard cannot show the "
        "arguments, and `supervisor jobs correct` cannot edit them."
    )
    for call in check_queues.static_call_options(app):
        serializer = call.options.get("serializer")
        if serializer == "pickle" or serializer not in _PLAIN_SERIALIZERS:
            yield FeatureUse(
                pickle_entry if serializer == "pickle" else custom_entry, call.source, f"the serializer {serializer!r}"
            )

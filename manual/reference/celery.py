"""Makes docs/reference/celery-settings.md from the allow-list that `supervisor check` uses."""

from collections.abc import Mapping
from typing import Final

from supervisor.celery import internals
from supervisor.celery.allow_list import queues, settings, tasks
from supervisor.celery.allow_list.entry import AllowListEntry
from supervisor.tools.preflight.findings import RULES

_HEAD: Final = """\
# Celery settings and options

<!-- `make docs` writes this page from supervisor/celery/allow_list. Do not edit it. -->

This page says what each setting, option and signal of Celery does when you
[run a Celery application on pg-supervisor](../from-celery.md). It covers Celery 5.3 and newer. You rarely need to read
all of it, because this command compares your application with the same list:

```sh fragment
supervisor check --celery proj.celery:app
```

A feature is **supported** if it works as in Celery, **different** if it works with the difference that the table
describes, and **unsupported** if it has no effect or cannot be used. The column *check* shows what the command reports
if the difference affects your application:

| check | meaning | exit code |
|---|---|---|
| problem | Tasks cannot run. | 4 |
| warning | Tasks run, but something that you have configured has no effect. | 3 |
| note | Something works differently, or is no longer needed. | 0 |

Some findings tell you to set a variable of the supervisor, such as `SUPERVISOR_PROCESSES`. They disappear when you set
it, so you can keep the Celery setting while old workers still need it. A setting that is not on this page, because a
newer Celery has added it, gets a warning. `supervisor run --celery` logs the same findings as `celery.setting`, and
starts anyway.

The check cannot see options that your code passes to `apply_async`, routes that depend on a task's arguments, or
schedules in a database. Look those up here.

## Settings

Django's `CELERY_` prefix and the upper-case names of Celery 3 work as they do in Celery. The tables show an old name in
parentheses, unless it is simply the new name in upper case, with or without `CELERY_`.
"""


def document() -> str:
    """The text of docs/reference/celery-settings.md."""
    return "\n".join([
        _HEAD,
        *(f"### {title}\n\n{_table(section, old_names=True)}" for title, section in settings.SECTIONS.items()),
        _section(
            "Transport options",
            "These are the keys of `broker_transport_options`. While `queues` is set, the old broker gets all other "
            "keys, and the check reports none of them.",
            {**settings.TRANSPORT_OPTIONS, "any other": settings.OTHER_TRANSPORT_OPTION},
        ),
        _section(
            "Task options",
            "These are the keywords of `@app.task`, and the attributes of a task class. Its methods, such as "
            "`on_failure`, are called as in Celery.",
            tasks.TASK_OPTIONS,
        ),
        _section(
            "Call options",
            "These are the keywords of `apply_async` and `send_task`. Routes and schedules can have them too.",
            tasks.CALL_OPTIONS,
        ),
        _section(
            "Queue options",
            "These are the keywords of `kombu.Queue`. If `broker_url` is not a RabbitMQ URL, the warnings "
            "in this table and the next are only notes, because your old broker ignored these options too.",
            queues.QUEUE_OPTIONS,
        ),
        _section(
            "Queue arguments",
            "These are the keys of `queue_arguments`.",
            {**queues.QUEUE_ARGUMENTS, "any other": queues.OTHER_QUEUE_ARGUMENT},
        ),
        _section("Signals", "Bootsteps do not run, and get a warning. Use a signal instead.", tasks.SIGNALS),
    ])  # fmt: skip


def _section(title: str, introduction: str, entries: Mapping[str, AllowListEntry]) -> str:
    return f"## {title}\n\n{introduction}\n\n{_table(entries)}"


def _table(entries: Mapping[str, AllowListEntry], *, old_names: bool = False) -> str:
    names: dict[AllowListEntry, list[str]] = {}
    for name, entry in entries.items():
        shown = name if " " in name else f"`{name}`"
        if old_names and (old := internals.old_name(name)).removeprefix("CELERY_") != name.upper():
            shown += f" (`{old}`)"
        names.setdefault(entry, []).append(shown)
    rows = [
        f"| {', '.join(shown)} | {entry.support} | {RULES[entry.rule].level if entry.rule else ''} | {entry.text} |\n"
        for entry, shown in names.items()
    ]
    return "".join(["| name | support | check | details |\n|---|---|---|---|\n", *rows])

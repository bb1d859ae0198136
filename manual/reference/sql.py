"""Makes docs/reference/sql.md: the functions, the view and the table on which programs may rely.

A function is described by the comment above it in db/schema/functions/. Columns are described here, because released
migrations never change. A test compares the whole page with the catalogue of a migrated database.
"""

import re
import textwrap
from collections.abc import Iterator
from functools import cache
from typing import Final

from manual.reference import markdown
from supervisor.core.db.schema.rights import FUNCTIONS as GRANTED
from supervisor.core.db.statements import DEFAULT_SCHEMA, render, scripts

_INTRODUCTION: Final = """\
Use these functions to enqueue and manage jobs from any language that can connect to PostgreSQL. A call takes effect
when its transaction commits. Pass optional parameters by name, as in `priority => 5`. The schema is `supervisor` unless
you have set `SUPERVISOR_SCHEMA`.

Everything on this page is a stable interface, although later releases may add parameters and columns at the end. All
other functions and tables in the schema are internal. You can read those tables, but any release may change them."""

FUNCTIONS: Final = {
    "Add jobs and events": ("enqueue", "enqueue_many", "enqueue_batch", "publish"),
    "Signals, messages and results": ("signal", "remove_signal", "send", "send_or_start", "await_results"),
    "Find a job": ("job_with_key",),
    "Commands for jobs": (
        *("cancel_jobs", "retry_jobs", "compensate_job", "correct_job", "answer_step", "release_order", "delete_job"),
    ),
    "Inspect workflows": ("workflow_kinds", "workflow_summary"),
    "Queues and workers": ("pause_queue", "resume_queue", "set_queue", "unset_queue", "set_slots", "end_quarantine"),
    "Schedules": (
        "add_schedule", "remove_schedule", "pause_schedule", "resume_schedule", "run_schedule", "set_schedule",
        "unset_schedule",
    ),
    "Paused kinds": ("pause_kind", "resume_kind", "paused_kinds"),
    "Outages": ("needs", "close_need", "open_need"),
    "Keys and upgrades": ("key_usage", "make_partitions"),
}  # fmt: skip
"""The functions that are promised to programs, by their section of the page."""

_TIME: Final = "timestamptz"
RELATIONS: Final = {
    ("view", "jobs", "Every job in any state, until retention removes it."): (
        ("id", "bigint", "The job's id."),
        ("status", "text", "`queued`, `running`, `done`, `dead` or `cancelled`. Blocked jobs are `queued`."),
        ("queue, kind", "text", "Its queue, and the name of its handler."),
        ("priority", "smallint", "Lower numbers run first."),
        ("run_at", _TIME, "When it is or was due."),
        ("attempts, max_attempts", "integer", "How many attempts it has used, and how many it may use."),
        ("crashes, max_crashes", "integer", "How many worker crashes it has had, and the limit."),
        ("suspect", "boolean", "It may have crashed a worker that ran several jobs, so it runs alone next."),
        ("claims", "bigint", "How many times it has been claimed. This is the fencing token of its run."),
        ("locked_by", "text", "The worker that has claimed it."),
        ("locked_until", _TIME, "When that worker's lease expires, unless it is renewed."),
        ("unique_key", "text", "Its unique key."),
        ("timeout", "interval", "The timeout for one run, if one was set when enqueueing. Null once it is done."),
        ("created_at, started_at, finished_at", _TIME, "When it was enqueued, last started, and finished."),
        ("reason", "text", "Why it is dead or cancelled."),
        ("last_error", "text", "Its most recent error."),
        ("errors", "jsonb", "Its last ten errors and operator actions, oldest first."),
        ("cancel_at", _TIME, "When cancellation was requested for the running job."),
        ("payload, headers", "jsonb", "Kept after success only with `@workflow` or `SUPERVISOR_KEEP_PAYLOAD`."),
        (
            "waits_for",
            "text",
            "What blocks it: `parents` (prerequisite jobs), `order`, `concurrency`, `rate`, `need` (a dependency), "
            "`sleep`, `signal`, `message` or `jobs` (child jobs).",
        ),
        ("ordering_key, concurrency_key, rate_key", "text", "Its keys, while it is queued or running."),
        (
            "progress",
            "real",
            "The fraction that its current run, or its workflow, last passed to `job.progress`.",
        ),
        ("progress_note", "text", "The note that was passed with that fraction."),
        ("progress_at", _TIME, "When the progress was stored."),
        ("result_until", _TIME, "When its result expires or expired. It equals `finished_at` if it was not stored."),
        ("fair_key", "text", "Its key for fair scheduling within its queue."),
        ("fair_weight", "smallint", "That key's relative share of the queue."),
        ("tags", "text[]", "Its tags."),
        ("finish_within", "interval", "Its deadline, counted from when it was due."),
        (
            "workflow_state",
            "jsonb",
            "The value last passed to `job.set_state`. It is stored like `payload`.",
        ),
    ),
    ("table", "schedule", "Every schedule. You can read this table, but change it only with the functions above."): (
        ("name, kind", "text", "The schedule's name, and the kind of its jobs."),
        ("cron, tz", "text", "Its timing, as its handler or your application defines it."),
        ("missed", "integer", "How many missed runs are made up at most."),
        ("queue, unique_key", "text", "The queue and unique key of its jobs."),
        ("priority, max_attempts, max_crashes", "integer", "The values that its jobs get."),
        ("payload, options", "jsonb", "The arguments of its jobs, and their other options."),
        ("set_cron, set_tz", "text", "An operator's overrides of `cron` and `tz`."),
        ("set_missed", "integer", "An operator's override of `missed`."),
        ("set_at, paused_at", _TIME, "When it was overridden, and when it was paused."),
        ("set_by, paused_by", "text", "Who overrode it, and who paused it."),
        ("retired_at", _TIME, "When it was retired because no running supervisor declares it."),
        ("retimed_at", _TIME, "When its timing was last changed."),
        ("revision", "bigint", "A counter that increases whenever the schedule is changed."),
        ("next_at", _TIME, "Its next scheduled time. Null until a supervisor has computed it."),
        ("plan_from", _TIME, "The time from which `next_at` will be computed."),
        ("problem", "text", "Why `next_at` cannot be computed."),
        ("fired, skipped", "bigint", "How many scheduled times enqueued a job, and how many were skipped."),
        ("last_tick, last_at", _TIME, "The last scheduled time that enqueued a job, and when it did so."),
        ("last_job", "bigint", "The id of its most recent scheduled job."),
        ("created_at, updated_at", _TIME, "When the row was created, and when it was last changed."),
        ("added_at", _TIME, "When your application added it. Null if a handler declares it."),
        ("jitter, set_jitter", "double precision", "The jitter in seconds: as defined, and an operator's override."),
    ),
}
"""For the sort, the name and the summary of a relation: the names, the type and the meaning of its columns."""

#: The sections of a function's comment that concern its callers, with their titles on the page.
_SECTIONS: Final = {
    "Params": "Parameters", "Returns": "Returns", "Columns": "Returns", "Errors": "Errors", "When": "Takes effect",
    "Steps": "For which steps",
}  # fmt: skip


@cache
def _source() -> str:
    texts = [text for name, text in scripts("schema/functions") if name != "999_replaced"]
    return render("\n\n".join(texts), DEFAULT_SCHEMA).replace(f'"{DEFAULT_SCHEMA}".', f"{DEFAULT_SCHEMA}.")


def declaration(name: str) -> tuple[str, list[str], str]:
    """The comment above a function, its parameters, and what it returns."""
    start = re.escape(f"create or replace function {DEFAULT_SCHEMA}.{name}(")
    [(comment, parameters, returns)] = re.findall(
        rf"((?:^--.*\n)+)^{start}((?s:.*?))\)\s+returns\s+((?s:.*?))\s+language", _source(), re.MULTILINE
    )
    each = re.findall(r"(?:'[^']*'|\[[^]]*\]|[^,])+", parameters)
    return re.sub(r"(?m)^-- ?", "", comment), [" ".join(one.split()) for one in each], " ".join(returns.split())


def _function(name: str) -> Iterator[str]:
    comment, parameters, returns = declaration(name)
    call = f"{DEFAULT_SCHEMA}.{name}({', '.join(parameters)})"
    if len(call) > 88:
        call = f"{DEFAULT_SCHEMA}.{name}(\n    " + ",\n    ".join(parameters) + "\n)"
    yield f"### `{name}()`"
    yield markdown.code("sql", f"{call}\n" + textwrap.fill(f"returns {returns}", 88, subsequent_indent="    "))
    comment = re.sub(r"\s+\([\w/]+\.sql\)|\s+\(filled_key\)|\s+\(\w+ in [\w/]+\.py\)", "", comment)  # for maintainers
    summary, *sections = re.split(r"(?m)^(?=[A-Z]\w+ +(?<=^.{9}))([A-Z]\w+) +", comment.removeprefix(f"{name}: "))
    yield from markdown.paragraphs(_sentence(summary), "sql")
    for title, text in zip(sections[::2], sections[1::2], strict=True):
        if title == "Params":
            yield from ("**Parameters:**", _parameters(text, [one.split()[0] for one in parameters]))
        elif title in _SECTIONS:
            yield f"**{_SECTIONS[title]}:** {markdown.inline(text)}"
    yield "**[Roles](../roles.md):** " + ", ".join(GRANTED[name]) + "."


def _sentence(text: str) -> str:
    return text[0].upper() + text[1:]


def _parameters(text: str, names: list[str]) -> str:
    """A list with a line for each `name: meaning` of *text*."""
    one = f"(?:{'|'.join(names)})"
    first, *rest = re.split(rf"(?:^|(?<=[.;] ))({one}(?:, {one})*): ?", " ".join(text.split()))
    lines = [markdown.inline(first)] if first else []
    for named, meaning in zip(rest[::2], rest[1::2], strict=True):
        shown = ", ".join(f"`{name}`" for name in named.split(", "))
        lines.append(f"{shown}: {markdown.inline(meaning)}")
    return markdown.bullets(lines)


def document() -> str:
    """The text of docs/reference/sql.md."""
    parts = [_INTRODUCTION]
    for title, names in FUNCTIONS.items():
        parts += [f"## {title}", *(part for name in names for part in _function(name))]
    for (sort, name, summary), columns in RELATIONS.items():
        rows = [
            (", ".join(f"`{one}`" for one in names.split(", ")), f"`{kind}`", text) for names, kind, text in columns
        ]
        parts += [f"## The {sort} `{name}`", summary, markdown.table(("column", "type", "meaning"), rows)]
    return markdown.page("SQL functions and views", "the comments in the SQL files", parts)

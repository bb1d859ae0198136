"""The columns that a job keeps when its row moves to another table.

    job --done--> history          job --dead, cancelled--> dead_letter          dead_letter --retry--> job

A new column needs its name in ADDED, a migration that adds it to these three tables, and the code that uses it. It then
moves with the job, and the view `jobs` and each page of a job show it. Lists show it if JobRow has it.

The SQL has the lists as placeholders. `{g.buried_columns}` is the same list with `g.` before each name:

    {buried_columns}   the columns that dead_letter copies as they are
    {history_columns}  the columns that history keeps; {job_as_history} computes them from the row `j` of job
    {retried_columns}  the columns that a retry copies back from dead_letter
    {added_columns}    the columns of ADDED, each with a comma before it; they are the last columns of the view
    {listed_columns}   the same, without those that may be large
    {new_columns}      the columns that a producer sets; new_job() in functions/031_enqueue_many.sql reads them

Elsewhere: lists of options (option_lists.py); the functions that move rows (functions/050_work.sql,
055_finish_in_transaction.sql, 060_settle.sql, 080_job_commands.sql; core/features/results/sql/results.sql); the view
(functions/015_jobs.sql).
"""

from collections.abc import Mapping
from typing import Any, Final

_ORIGINAL_COLUMNS: Final = (
    "id", "run_at", "started_at", "created_at", "claims", "attempts", "max_attempts", "crashes", "max_crashes",
    "priority", "queue", "kind", "unique_key", "timeout", "payload", "headers", "last_error", "errors",
)  # fmt: skip
ADDED: tuple[str, ...] = ("fair_key", "fair_weight", "tags", "finish_within", "workflow_state")
"""Columns that were added after release 0.1.0. Append new ones at the end."""
_VALUES: Final = ("workflow_state",)
"""Columns of ADDED that may be large or encrypted. Lists do not read them, and pages show them like the payload."""
STORAGE_EXPRESSIONS: Final[Mapping[str, str]] = {
    # This sorts the texts and keeps each once. A subquery would be prepared for jobs without tags too.
    "tags": "nullif(tsvector_to_array(array_to_tsvector(%s)), '{}')",
}
"""The SQL for options of ADDED that are not stored as they are given. `%s` stands for the value."""
_PRODUCER_COLUMNS: Final = (
    "kind", "payload", "queue", "priority", "created_at", "max_attempts", "max_crashes", "timeout", "headers",
)  # fmt: skip

_NOT_FOR_HISTORY: Final = {"timeout", "started_at"}
"""history has no timeout. The SQL writes started_at itself: the acknowledgement says when the run really began."""
_NOT_FOR_RETRY: Final = {"run_at", "started_at", "attempts", "crashes", "errors"}
"""A retried job starts with new values in these columns."""
_NOT_FOR_BURIAL: Final = {"run_at", "started_at", "priority", "attempts", "crashes", "last_error", "errors"}
"""The outcome of the last run may change these columns."""
_AS_HISTORY: Final = {
    "priority": "{schema}.own_priority(j.priority)",
    "payload": "case when p_keep > 1 then j.payload end",
    "workflow_state": "case when p_keep > 1 then j.workflow_state end",
    # A gathered job always keeps the link to its parent, and what a compensation needs to derive its keys.
    "headers": "case when p_keep > 1 then j.headers when j.headers ? {parent_header}"
    " then jsonb_strip_nulls(jsonb_build_object({parent_header}, j.headers -> {parent_header},"
    " {seed_header}, j.headers -> {seed_header})) end",
    "errors": "nullif(j.errors, '[]')",
}
"""Columns that history does not copy as they are. `p_keep` is a parameter of each function that ends jobs."""


def listed_columns() -> list[str]:
    """The columns of ADDED that are shown as short texts."""
    return [name for name in ADDED if name not in _VALUES]


def added_column_texts(row: Mapping[str, Any]) -> dict[str, list[str]]:
    """The texts to show for each listed column that has a value in *row*. An array has one for each element."""
    values = {name: row[name] for name in listed_columns() if row.get(name) not in (None, [])}
    return {name: [*map(str, value)] if isinstance(value, list) else [str(value)] for name, value in values.items()}


def placeholder(name: str, row: str | None) -> str | None:
    """The SQL text for the list *name*, with *row* before each column if it is given. None if there is no such list."""
    columns = _ORIGINAL_COLUMNS + ADDED
    history = [column for column in columns if column not in _NOT_FOR_HISTORY]
    prefix = f"{row}." if row else ""
    match name:
        case "buried_columns":
            return ", ".join(prefix + column for column in columns if column not in _NOT_FOR_BURIAL)
        case "history_columns":
            return ", ".join(prefix + column for column in history)
        case "retried_columns":
            return ", ".join(prefix + column for column in columns if column not in _NOT_FOR_RETRY)
        case "new_columns":
            return ", ".join(prefix + column for column in _PRODUCER_COLUMNS)
        case "added_columns":
            return "".join(f", {prefix}{column}" for column in ADDED)
        case "listed_columns":
            return "".join(f", {prefix}{column}" for column in listed_columns())
        case "job_as_history":
            return ", ".join(f"{_AS_HISTORY.get(column, f'j.{column}')} as {column}" for column in history)
    return None

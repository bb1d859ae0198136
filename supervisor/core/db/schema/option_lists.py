"""Generates the lists of job options in the SQL for enqueueing, from the table in core/model/options.py.

A placeholder names a group and a form, as in `{extra_record}`. `{x.extra_names}` reads the options from the row `x`.

    all                every option
    plain              those of a plain job
    extra              EXTRA_OPTIONS
    unique_and_extra   unique_key, on_conflict and EXTRA_OPTIONS
    unconverted        those of unique_and_extra that are not stored in the headers or in the due time
    optional           those of EXTRA_OPTIONS that are null if not given
    keys               those that may name arguments
    declared           unique_key, and DECLARABLE_OPTIONS
    column_option      those that are columns of ADDED (job_columns.py)

The forms are the cases of `_item`. A duration is an interval in `enqueue`, and seconds in JSON and in checks.
"""

from typing import Final

from supervisor.core.db.schema import job_columns
from supervisor.core.model.options import BASIC_OPTIONS, DECLARABLE_OPTIONS, EXTRA_OPTIONS, KEYS, OPTIONS, Option

_CONVERTED: Final = ("progress_timeout", "max_delay", "batch_window")
_GROUPS: Final = {
    "all": tuple(OPTIONS),
    "plain": BASIC_OPTIONS,
    "extra": EXTRA_OPTIONS,
    "unique_and_extra": ("unique_key", "on_conflict", *EXTRA_OPTIONS),
    "unconverted": ("unique_key", "on_conflict", *(name for name in EXTRA_OPTIONS if name not in _CONVERTED)),
    "optional": tuple(name for name in EXTRA_OPTIONS if OPTIONS[name].default == "null"),
    "keys": KEYS,
    "declared": ("unique_key", *DECLARABLE_OPTIONS),
    "column_option": tuple(name for name in job_columns.ADDED if name in OPTIONS),
}


def placeholder(name: str, row: str | None) -> str | None:
    """The SQL text for the list *name*, of the row *row* if it is given. None if there is no such list."""
    group, _, form = name.rpartition("_")
    items = [_item(OPTIONS[option], form, f"{row}.{option}" if row else option) for option in _GROUPS.get(group, ())]
    return ", ".join(filter(None, items)) or None


def _item(option: Option, form: str, value: str) -> str | None:
    name = option.name
    sql_type = option.type.sql
    is_interval = sql_type == "interval"
    match form:
        case "names":
            return value
        case "stored":  # in its column
            return job_columns.STORAGE_EXPRESSIONS.get(name, "%s") % value
        case "texts":
            return f"'{name}'"
        case "signature":  # of enqueue; a further parameter would stop the migration of views that depend on it
            return None if name == "batch_window" else f"{name} {sql_type} default {option.default}"
        case "arguments":  # for a call of enqueue
            return None if name == "batch_window" else value
        case "columns":  # of a table, with the types of enqueue
            return f"{name} {sql_type}"
        case "lists":  # the texts of the array that the JSON object p_each has under the option's name
            return f"jsonb_array_elements_text(p_each -> '{name}')"
        case "own":  # a key of the row `own` comes first
            return f"coalesce(own.{name}, {value})" if name in KEYS else value
        case "bytes":
            return f"octet_length({value})"
        case "record":  # for jsonb_to_record
            return f"{name} {'float8' if is_interval else sql_type}"
        case "values":  # of such a record, with the types of enqueue
            return f"make_interval(secs => {value}) as {name}" if is_interval else value
        case "parameters":  # of a check
            return f"p_{name}_s float8" if is_interval else f"p_{name} {sql_type}"
        case "seconds":  # the parameters of enqueue, for a check
            return f"extract(epoch from {value})::float8" if is_interval else value
        case "pairs":  # the same for jsonb_build_object, without intervals: seconds cannot express months
            return None if is_interval else f"'{name}', {value}"
        case "completed":  # such an object as a record, with the intervals of enqueue again
            return f"coalesce(enqueue.{name}, make_interval(secs => {value}))" if is_interval else value
        case "requirements":  # rows of the option and the key that it requires
            return option.key and f"('{name}', '{option.key}')"
    return None

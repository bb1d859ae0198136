"""Reads the SQL of the package from its files.

    schema/migrations/NNNN_name.sql   tables; each file is applied once, in order
    schema/functions/NNN_name.sql     functions and triggers; installed after the last migration, together with those
                                      of the features (schema/function_files.py)
    queries/caller.sql                named statements that the service sends, one file per caller; each feature has
                                      its own (_STATEMENT_FOLDERS)

In queries, a statement begins with its name and what it does (`-- renew: ...`). Two empty lines come before it.
A statement that only calls one SQL function need not be written: use the function's name instead (signatures.py).

Only these placeholders are replaced:

    {schema}                         the schema's name, quoted
    {schema_literal}, {channel}      the name of the schema, and of its notification channel, as strings
    {parked_at}, {rate_gate}, ...    named values (schema/constants.py)
    {g.buried_columns}, ...          columns of a job (schema/job_columns.py)
    {x.extra_names}, ...             options of a job (schema/option_lists.py)

Inline blocks, such as {seam.done(...)}, are pasted in earlier, when the files of functions are read. A statement
uses the blocks {lookup.jobs_of(...)} and so on if it also serves roles that may execute no function (LOOKUPS).

Schema names that need quotes are refused. The name is quoted anyway.

Elsewhere: running migrations (schema/migrate.py); a typed function for each statement (queries/).
"""

import os
import re
from functools import cache
from typing import Final

from psycopg import sql

from supervisor.core.db import signatures
from supervisor.core.db.schema import constants, function_files, inline_blocks, job_columns, option_lists
from supervisor.core.db.schema.inline_blocks import InlineBlock
from supervisor.errors import InvalidJob, SettingsInvalid

DEFAULT_SCHEMA: Final = "supervisor"

_STATEMENT_FOLDERS: Final = (
    *("core/db/queries", "workflows/queries", "outbox/queries", "celery"),
    *(f"core/features/{name}" for name in ("causes", "cron", "forecast", "job_logs", "needs", "queue_limits")),
    *(f"core/features/{name}" for name in ("failure_handlers", "keys", "paused_kinds", "results", "stacks")),
)
"""The folders below supervisor/ whose SQL files have named statements."""

#: What separates two statements of a file: two empty lines, followed by the name of the next statement.
_HEADERS: Final = re.compile(r"\n\n\n(?=-- [a-z_]+: )")
_PLACEHOLDER: Final = re.compile(r"\{(?:([a-z]+)\.)?([a-z_]+)\}")
_SCHEMA_NAME: Final = re.compile(r"(?!pg_|information_schema$)[a-z_][a-z0-9_]{0,47}")

_PLAIN_LOOKUPS: Final = {
    "lookup.jobs_of": InlineBlock(["ids"], "(select * from {schema}.jobs where id = any ($ids))"),
    "lookup.done_jobs": InlineBlock(["ids"], "(select * from {schema}.history where id = any ($ids))"),
    "lookup.not_done": InlineBlock(
        ["ids"],
        """(select x.id from (select id from {schema}.job union all select id from {schema}.dead_letter) x
             where x.id = any ($ids))""",
    ),
    "lookup.done_lately": InlineBlock(
        ["since", "before", "page"],
        """(select h.queue, h.priority, h.kind, h.started_at,
                   extract(epoch from h.finished_at - h.started_at)::float8 as took_s
              from (values ($since, $before, $page)) p (since, before, page), {schema}.history h
             where h.finished_at >= p.since and h.finished_at < p.before and h.started_at is not null
               and h.ctid >= ('(' || p.page || ',0)')::tid)""",
    ),
}
"""Queries that find the same rows as the functions of schema/functions/016_lookup.sql, but lock every partition."""
LOOKUPS: Final = {
    "lookup.jobs_of": InlineBlock(["ids"], "{schema}.jobs_of($ids)"),
    "lookup.done_jobs": InlineBlock(["ids"], "{schema}.done_jobs($ids)"),
    "lookup.not_done": InlineBlock(["ids"], "{schema}.not_done($ids)"),
    "lookup.done_lately": InlineBlock(["since", "before", "page"], "{schema}.done_lately($since, $before, $page)"),
}
"""The calls of those functions."""


@cache
def check_schema(schema: str) -> str:
    """Return *schema*, or raise InvalidJob if the queue's schema cannot have this name."""
    if not _SCHEMA_NAME.fullmatch(schema):
        raise InvalidJob(
            "schema",
            "must be 1 to 48 of a-z, 0-9 and _, not starting with a digit or pg_, and not information_schema "
            "(set SUPERVISOR_SCHEMA)",
        )
    return schema


def queue_schema(schema: str | None) -> str:
    """Check and return *schema*. If it is None, use SUPERVISOR_SCHEMA or "supervisor"."""
    if schema is not None:
        return check_schema(schema)
    try:
        return check_schema(os.environ.get("SUPERVISOR_SCHEMA") or DEFAULT_SCHEMA)
    except InvalidJob as error:
        raise SettingsInvalid([f"SUPERVISOR_SCHEMA {error.reason}"]) from None


def channel(schema: str) -> str:
    """The name of the notification channel of *schema*."""
    return check_schema(schema)


@cache
def render(text: str, schema: str) -> str:
    """*text* with its placeholders replaced for *schema*."""
    names = constants.PLACEHOLDERS | {
        "schema": sql.Identifier(check_schema(schema)).as_string(None),
        "schema_literal": sql.Literal(schema).as_string(None),
        "channel": sql.Literal(channel(schema)).as_string(None),
    }

    def substitute(match: re.Match[str]) -> str:
        row, name = match.groups()
        columns = option_lists.placeholder(name, row) or job_columns.placeholder(name, row)
        if columns is not None:
            return _PLACEHOLDER.sub(substitute, columns)
        return match[0] if row or name not in names else _PLACEHOLDER.sub(substitute, names[name])

    return _PLACEHOLDER.sub(substitute, text)


@cache
def statement(name: str, schema: str, *, may_look_up: bool = True) -> bytes:
    """The statement *name* for *schema*, without comments. If none is written, a call of the SQL function *name*."""
    preload()
    if name not in texts():
        return render(signature(name).statement(), schema).encode()
    lines = [line for line in texts()[name].splitlines() if not line.lstrip().startswith("--")]
    text = inline_blocks.expand("\n".join(lines).strip(), LOOKUPS if may_look_up else _PLAIN_LOOKUPS)
    return render(text, schema).encode()


def signature(function: str) -> signatures.SqlSignature:
    """Return the current overload of *function*. Those kept for earlier releases have fewer parameters."""
    overloads = [signatures.parse(function, head) for head in raw_signatures_by_function()[function]]
    return max(overloads, key=lambda overload: len(overload.parameters))


def preload() -> None:
    """Read all files that `statement` needs. A process does this at its first statement, or earlier.

    Later the files may already belong to another release, or the process may have no file descriptor left.
    """
    texts()
    raw_signatures_by_function()


@cache
def raw_signatures_by_function() -> dict[str, list[str]]:
    """The unparsed signatures of every SQL function. All files are read at the first call."""
    heads: dict[str, list[str]] = {}
    files, _ = function_files.unexpanded()  # blocks are used only in the bodies of functions
    for _, text in files:
        for function, head in signatures.find_raw_signatures(text):
            heads.setdefault(function, []).append(head)
    return heads


@cache
def texts() -> dict[str, str]:
    """The text of every written statement. All files are read at the first call."""
    statements: dict[str, str] = {}
    for file, text in scripts("queries"):
        for part in _HEADERS.split(text.strip()):
            name = part.removeprefix("-- ").partition(":")[0]
            if name in statements or not _HEADERS.match(f"\n\n\n{part}"):
                raise RuntimeError(f"{file}.sql: {name!r} exists twice, or is not the start of a header")
            statements[name] = part
    return statements


def scripts(folder: str) -> list[tuple[str, str]]:
    """The (name, text) of every SQL file in *folder* below supervisor/core/db, sorted by name.

    "schema/functions" stands for all files of functions, including those of the features, in the order of installation.
    "queries" also includes the statements of the features.
    """
    if folder == "schema/functions":
        return function_files.in_order()
    if folder == "queries":
        return [
            (f"{subfolder}/{name}", text)
            for subfolder in _STATEMENT_FOLDERS
            for name, text in function_files.read(subfolder).items()
        ]
    return list(function_files.read(f"core/db/{folder}").items())

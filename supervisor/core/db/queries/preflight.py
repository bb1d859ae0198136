"""The queries of `supervisor check`. It runs before migrating, so they also support earlier releases' tables.

Always true: they call no function of the schema, and need only the reader's privileges.

Elsewhere: the check (supervisor/tools/preflight).
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple

from psycopg import Connection

from supervisor.core.db.statements import render
from supervisor.core.model.claims import ClaimedJob

_PAGE_SIZE: Final = 500
_JOB_FILTER: Final = "(%(queues)s::text[] = '{}' or x.queue = any (%(queues)s)) and x.kind <> all (%(ignored)s::text[])"

_COLUMNS: Final = """
select a.attname::text from pg_catalog.pg_attribute a
 where a.attrelid = to_regclass(format('%%I.%%I', {schema_literal}, %(table)s::text)) and not a.attisdropped
"""
_JOB_COLUMNS: Final = "id, claims, kind, queue, payload, headers, attempts, max_attempts, crashes, created_at, errors"
_ALL_JOBS: Final = (
    f"(select {_JOB_COLUMNS} from {{schema}}.job"
    f" union all select {_JOB_COLUMNS} from {{schema}}.dead_letter where %(dead)s)"
)
_EXTENT: Final = f"select count(*), coalesce(max(x.id), 0) from {_ALL_JOBS} x where {_JOB_FILTER}"
_JOBS: Final = f"""
select x.id, x.claims + 1, x.kind, x.queue, 0, x.payload::text, x.headers::text,
       x.attempts + 1, x.max_attempts, x.crashes, false, null, extract(epoch from x.created_at)::float8,
       extract(epoch from now())::float8
  from {_ALL_JOBS} x
 where x.id > %(after)s and x.id <= %(last_id)s and (hashint8(x.id) & 1023) %% %(of)s = %(number)s and {_JOB_FILTER}
 order by x.id limit {_PAGE_SIZE}
"""
_INFERRED_UNTIL: Final = "select until from {schema}.past_release where release = '0.10'"
_INFERRED: Final = f"""
select x.id from {_ALL_JOBS} x, (select coalesce(%(until)s::timestamptz, 'infinity') as until) p
 where x.id = any (%(ids)s) and x.claims > 0 and {{may_be_inferred}}
"""
# As read_journals, but no wait has ended.
_STEPS: Final = """
select s.job_id, s.name, s.number, s.place, s.kind, s.state,
       case when s.state not in ('waiting', 'woken') then s.value::text end, s.failures, s.origin, s.seen, s.again,
       null, null, null,
       case when s.origin is null then extract(epoch from now() - s.ended_at)::float8 end,
       case when s.origin is null and s.state = 'begun' then s.last_error end, s.identity::text
  from (select *{missing_columns} from {{schema}}.step where job_id = any (%(ids)s)) s
 order by s.job_id, s.place, s.name, s.number
"""
_CHILD_RESULTS: Final = """
select s.job_id, s.name, h.kind, coalesce({exact}::text, r.value::text)
  from {{schema}}.step s
 cross join lateral (select * from {{schema}}.result x where x.job_id = any (s.jobs) offset 0) r
 cross join lateral (select x.kind from {{schema}}.history x where x.id = r.job_id limit 1) h
 where s.job_id = any (%(ids)s) and s.kind = 'jobs' and s.state <> 'done' and r.owed_by is null and r.value is not null
   and (s.again is not null or s.state <> 'failed' and s.seen is distinct from {{abandoned}})
"""
_MAY_READ_RESULTS: Final = """
select has_table_privilege('{schema}.result', 'select') and has_table_privilege('{schema}.history', 'select')
"""
_LATER_COLUMNS: Final = {"origin": "text", "seen": "int", "again": "text", "identity": "json"}
_SCHEDULES: Final = f"""
select x.name, x.kind, x.payload::text from {{schema}}.schedule x
 where x.added_at is not null and x.retired_at is null and {_JOB_FILTER} order by x.name
"""
_MAY_READ_DECLARATIONS: Final = "select has_table_privilege(to_regclass('{schema}.handler_version'), 'select')"
_DECLARATIONS: Final = """
select distinct k.key, coalesce(k.value -> 'parameters', k.value #> '{{diagnostics,item}}')
  from {schema}.handler_version v cross join lateral jsonb_each(v.kinds) k
 where v.expires_at > now() and (k.value ? 'parameters' or k.value -> 'diagnostics' ? 'item')
"""


class JobSelection(NamedTuple):
    """Which jobs are checked. Without *queues*, those of all queues. *dead* adds the dead and the cancelled ones."""

    queues: list[str]
    ignored: list[str]
    dead: bool


class Share(NamedTuple):
    """The jobs that one process checks: shard *number* of *of*, up to *last_id*. The rest is as in `JobSelection`."""

    number: int
    of: int
    last_id: int
    queues: list[str]
    ignored: list[str]
    dead: bool


class StoredJob(NamedTuple):
    """A job as its next run would get it, and the rows of its steps, for `read_step`.

    Attributes:
        may_be_inferred: Whether a supervisor with inferred replay may have run the job.
    """

    job: ClaimedJob
    steps: list[list[Any]]
    may_be_inferred: bool


def _rows(conn: Connection, schema: str, text: str, **parameters: object) -> list[tuple[Any, ...]]:
    return conn.execute(render(text, schema).encode(), parameters).fetchall()


def _columns(conn: Connection, schema: str, table: str) -> set[str]:
    return {row[0] for row in _rows(conn, schema, _COLUMNS, table=table)}


def job_count_and_last_id(conn: Connection, schema: str, selection: JobSelection) -> tuple[int, int]:
    """How many jobs there are to check, and the highest of their ids."""
    [(count, last_id)] = _rows(conn, schema, _EXTENT, **selection._asdict())
    return count, last_id


def _inferred_replay_until(conn: Connection, schema: str) -> datetime | None:
    """Until when supervisors with inferred replay may have run. None if the schema is still theirs."""
    rows = _rows(conn, schema, _INFERRED_UNTIL) if _columns(conn, schema, "past_release") else []
    return rows[0][0] if rows else None


def pages(conn: Connection, schema: str, share: Share) -> Iterator[list[StoredJob]]:
    """The jobs of *share*. Each page is read in one short snapshot."""
    columns = _columns(conn, schema, "step")
    after_id, until = 0, _inferred_replay_until(conn, schema)
    missing = (f", null::{type_} as {name}" for name, type_ in _LATER_COLUMNS.items() if name not in columns)
    text = _STEPS.format(missing_columns="".join(missing))
    while True:
        steps: defaultdict[int, list[list[Any]]] = defaultdict(list)
        with conn.transaction():
            conn.execute("set transaction isolation level repeatable read, read only")
            jobs = [ClaimedJob(*row) for row in _rows(conn, schema, _JOBS, after=after_id, **share._asdict())]
            ids = [job.id for job in jobs]
            inferred = {job_id for [job_id] in _rows(conn, schema, _INFERRED, ids=ids, until=until, dead=share.dead)}
            for job_id, *row in _rows(conn, schema, text, ids=ids) if jobs and columns else ():
                steps[job_id].append(row)
        if not jobs:
            return
        yield [StoredJob(job, steps[job.id], job.id in inferred) for job in jobs]
        after_id = jobs[-1].id


def results_of_open_gathers(conn: Connection, schema: str, page: Sequence[StoredJob]) -> Iterator[tuple[Any, ...]]:
    """The workflow's id, the gather's name, the child's kind and the JSON text of each result not yet received."""
    ids = [
        job.id
        for job, steps, _ in page
        if any(kind == "jobs" and state != "done" for _, _, _, kind, state, *_ in steps)
    ]
    if not ids or "owed_by" not in (columns := _columns(conn, schema, "result")):
        return
    if _rows(conn, schema, _MAY_READ_RESULTS)[0][0]:
        text = _CHILD_RESULTS.format(exact="r.exact" if "exact" in columns else "null")
        yield from conn.cursor().stream(render(text, schema).encode(), {"ids": ids})


def declared_parameters(conn: Connection, schema: str) -> list[tuple[str, dict[str, Any]]]:
    """Each kind of the running supervisors, with its parameters. A kind has one row for each of its versions."""
    return _rows(conn, schema, _DECLARATIONS) if _rows(conn, schema, _MAY_READ_DECLARATIONS)[0][0] else []


def added_schedules(conn: Connection, schema: str, share: Share) -> list[tuple[str, str, str]]:
    """The name, kind and payload of each schedule added at run time. The new release redeclares the others."""
    if "added_at" not in _columns(conn, schema, "schedule"):
        return []
    return _rows(conn, schema, _SCHEDULES, queues=share.queues, ignored=share.ignored)

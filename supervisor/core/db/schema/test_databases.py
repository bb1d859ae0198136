"""Databases for tests: a migrated template, and a copy of it for each test.

    Scratch(conninfo) --template()--> migrated once --copy()--> conninfo of a fresh database --drop()--> dropped

The names contain the process id, so that several test runs can use one server. `close` drops what is left.
"""

import itertools
import os
import re
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any, Final
from urllib.parse import quote, urlencode

import psycopg
from psycopg import sql
from psycopg.conninfo import conninfo_to_dict

from supervisor.core.db.schema.migrate import migrate


class Scratch:
    """The databases of one test run, on the server of *conninfo*. Its role must have the right to create databases."""

    def __init__(self, conninfo: str, schema: str) -> None:
        self._conninfo = conninfo
        self._schema = schema
        self._prefix = f"supervisor_test_{os.getpid()}"
        self._numbers = itertools.count(1)
        self._names: list[str] = []

    def template(self) -> str:
        """The address of the migrated database that is copied. The first call creates it."""
        name = f"{self._prefix}_template"
        if name not in self._names:
            self._create(name, "template0")
            migrate(self.address(name), schema=self._schema)
        return self.address(name)

    def copy(self) -> str:
        """Create a copy of the template and return its address. No session may use the template meanwhile."""
        self.template()
        name = f"{self._prefix}_{next(self._numbers)}"
        self._create(name, f"{self._prefix}_template")
        return self.address(name)

    def drop(self, address: str) -> None:
        """Drop a database that `copy` has created, even if there are still connections to it."""
        name = str(conninfo_to_dict(address)["dbname"])
        try:
            self._execute(sql.SQL("drop database if exists {} with (force)").format(sql.Identifier(name)))
        except psycopg.errors.InsufficientPrivilege:  # the role may not end autovacuum, but a plain drop does that
            query = (
                "select pg_terminate_backend(pid) from pg_stat_activity where datname = {} and usename = session_user"
            )
            self._execute(sql.SQL(query).format(name))
            self._execute(sql.SQL("drop database if exists {}").format(sql.Identifier(name)))
        self._names.remove(name)

    def close(self) -> None:
        """Drop all databases of this test run."""
        for name in list(self._names):
            self.drop(self.address(name))

    def address(self, name: str) -> str:
        """The URL of database *name* on this server: applications pass it to any library."""
        return _url(conninfo_to_dict(self._conninfo, dbname=name))

    def _create(self, name: str, template: str) -> None:
        self._names.append(name)
        self._execute(sql.SQL("create database {} template {}").format(sql.Identifier(name), sql.Identifier(template)))

    def _execute(self, statement: sql.Composed) -> None:
        with psycopg.connect(self._conninfo, autocommit=True) as conn:
            conn.execute(statement)


def _url(parameters: dict[str, Any]) -> str:
    """The URL form of a conninfo. A socket's directory, or several hosts, are in its query."""
    remaining = {key: str(value) for key, value in parameters.items()}
    login = quote(remaining.pop("user", ""), safe="")
    if password := remaining.pop("password", ""):
        login += ":" + quote(password, safe="")
    host = ""
    name = quote(remaining.pop("dbname"), safe="")
    if re.fullmatch(r"[A-Za-z0-9.-]+", remaining.get("host", "")):
        host = remaining.pop("host")
        host += f":{remaining.pop('port')}" if "port" in remaining else ""
    query = urlencode(remaining, quote_via=quote)
    return f"postgresql://{login}{'@' if login else ''}{host}/{name}{'?' if query else ''}{query}"


@contextmanager
def rollback_connection(url: str) -> Iterator[psycopg.Connection[Any]]:
    """Open a connection, and roll its transaction back at the end."""
    with closing(psycopg.connect(url)) as conn:
        yield conn
        conn.rollback()


def disable_durability(url: str) -> None:
    """Turn durability off on a server that is only for tests. Small tests mostly wait for the disk otherwise."""
    with psycopg.connect(url, autocommit=True) as conn:
        for setting in ("fsync", "synchronous_commit", "full_page_writes"):
            conn.execute(sql.SQL("alter system set {} = off").format(sql.Identifier(setting)))
        conn.execute("select pg_reload_conf()")


_JOB_DATA_TABLES: Final = (
    "failed_job", "gated", "job_after", "step", "signal", "message", "stream_part", "stream_event", "result",
    "run_log", "stack", "unique_hold", "past_step", "key_hold", "cause", "backfill_turn",
)  # fmt: skip
_APPLICATION_STATE_TABLES: Final = (
    "gate_note", "awaited", "rate", "rate_owed", "need_job", "need_site", "need", "queue", "place", "pace", "tally",
    "run_stats", "outbox", "outbox_parked", "outbox_sent", "inbox", "inbox_received", "inbox_parked", "subscription",
    "set_aside", "thinning", "figure", "celery_state", "paused_kind", "kind_parking", "rare_event",
    "key_priority", "quarantine", "submission", "key_mark", "key_bound",
)  # fmt: skip


def delete_all_jobs(url: str, schema: str) -> int:
    """Delete all jobs of the database, in any state, with what belongs to them. Return how many there were."""
    with psycopg.connect(url) as conn:
        return _delete_jobs(conn, schema)


def delete_all_queue_data(url: str, schema: str) -> None:
    """Delete all jobs, and everything else that applications and operators stored: limits, pauses, schedules, events.

    The declarations of running supervisors are kept.
    """
    with psycopg.connect(url) as conn:
        _delete_jobs(conn, schema)
        for name in _APPLICATION_STATE_TABLES:
            _delete(conn, schema, name)
        conn.execute(sql.SQL("delete from {} where added_at is not null").format(sql.Identifier(schema, "schedule")))


def _delete_jobs(conn: psycopg.Connection[Any], schema: str) -> int:
    count = sum(_delete(conn, schema, name) for name in ("job", "history", "dead_letter"))
    for name in _JOB_DATA_TABLES:
        _delete(conn, schema, name)
    return count


def _delete(conn: psycopg.Connection[Any], schema: str, table: str) -> int:
    return conn.execute(sql.SQL("delete from {}").format(sql.Identifier(schema, table))).rowcount

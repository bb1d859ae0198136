"""Measures what a case reads and locks, by the server's own counters for the open transaction."""

import re
from string import Template
from typing import NamedTuple

import psycopg

from supervisor.core.db.statements import render, statement

_READ = """
select relname::text, pg_stat_get_xact_tuples_returned(oid), pg_stat_get_xact_blocks_fetched(oid)
  from pg_class where oid >= 16384 and pg_stat_get_xact_blocks_fetched(oid) > 0
"""
_LOCKS = "select count(distinct relation) from pg_locks where pid = pg_backend_pid() and relation >= 16384"
_CALLED = "select proname::text from pg_proc where oid >= 16384 and pg_stat_get_xact_function_calls(oid) > 0"


class Cost(NamedTuple):
    """Rows and index entries read, buffers, daily partitions read, tables and indexes locked at the end."""

    rows: int
    buffers: int
    days: int
    locks: int
    most_read: str


class Meter:
    """One session. Functions keep their plans in it; a statement is planned each time."""

    def __init__(self, db, ids, defaults, plans):
        self.conn = psycopg.connect(db.server.superuser_conninfo(db.name), autocommit=True, prepare_threshold=None)
        self.conn.execute(f"set track_functions = 'all'; set plan_cache_mode = force_{plans}_plan")
        self.conn.execute("set search_path = supervisor")
        self.ids, self.defaults = ids, defaults
        self.called = set()

    def cost(self, case):
        """Send the statements of *case*, and take them back."""
        with self.conn.transaction(force_rollback=True):
            before = read_so_far(self.conn)
            for text in case.texts:
                self._send(text, self.defaults | case.parameters)
            read = read_so_far(self.conn, before)
            [(locks,)] = self.conn.execute(_LOCKS)
            self.called.update(name for (name,) in self.conn.execute(_CALLED))
        days = {day[0] for name in read if (day := re.search(r"\d{8}", name))}
        rows, buffers = (sum(counts[column] for counts in read.values()) for column in (0, 1))
        return Cost(rows, buffers, len(days), locks, max(read, key=read.get, default=""))

    def _send(self, text, parameters):
        if not text.isidentifier():
            self.conn.execute(render(self._filled(text), "supervisor"))
            return
        text = statement(text, "supervisor").decode()
        names = re.findall(r"%\((\w+)\)s", text)
        self.conn.execute(text, {name: self._filled(parameters[name]) for name in names} or None)

    def _filled(self, value):
        return Template(value).substitute(self.ids) if isinstance(value, str) else value


def read_so_far(conn, before=None):
    """The rows and buffers of each table and index that the transaction has read, since *before* if that is given."""
    read = {}
    for name, rows, buffers in conn.execute(_READ):
        earlier = (before or {}).get(name, (0, 0))
        if buffers > earlier[1]:
            read[name] = (rows - earlier[0], buffers - earlier[1])
    return read

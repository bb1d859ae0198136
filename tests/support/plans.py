"""Reads the plans of statements, and counts the pages and scans that they need."""

import json
from collections.abc import Callable, Iterator
from typing import Any

import psycopg
import pytest

from tests.support.database import Database
from tests.support.queue import Conn
from tests.support.sizes import FULL

Plan = dict[str, Any]


def as_large_as(db: Database, jobs: int) -> int:
    """How many jobs to add for indexes as large as those of *jobs*. By default a fifth, in nearly empty pages.

    The jobs must come last in the order of lanes: only the last page of an index is split by its fillfactor.
    """
    if FULL:
        return jobs
    for index in ("job_pkey", "job_lane"):
        db.execute(f"alter index supervisor.{index} set (fillfactor = 10)")
    return jobs // 5


def nodes(plan: Plan) -> Iterator[Plan]:
    yield plan
    for child in plan.get("Plans", []):
        yield from nodes(child)


def reads_jobs(plan: Plan) -> bool:
    return any(node.get("Relation Name") == "job" and "Scan" in node["Node Type"] for node in nodes(plan))


def faults(plan: Plan) -> list[str]:
    found = []
    for node in nodes(plan):
        kind = node["Node Type"]
        if node.get("Relation Name") == "job" and kind in ("Seq Scan", "Bitmap Heap Scan"):
            found.append(f"{kind} of job")
        if "Sort" in kind and reads_jobs(node):
            found.append("Sort of jobs")
        if kind in ("Hash Join", "Merge Join") and reads_jobs(node):
            found.append(f"{kind} of jobs")
        if kind.startswith("Index") and node.get("Relation Name") == "job" and "Index Cond" not in node:
            found.append(f"whole index {node['Index Name']} read")
    return found


class Explained:
    """A connection that is sent the plan of each statement inside the functions it calls."""

    def __init__(self, db: Database) -> None:
        self.conn: Conn = psycopg.connect(db.server.superuser_conninfo(db.name), autocommit=True)
        self.conn.execute("load 'auto_explain'")
        for name, value in (
            ("auto_explain.log_nested_statements", "on"),
            ("auto_explain.log_format", "json"),
            ("client_min_messages", "log"),
        ):
            self.conn.execute(f"set {name} = {value}".encode())
        self.plans: list[tuple[str, Plan]] = []
        self.conn.add_notice_handler(self._notice)

    def begin(self) -> None:
        """Collect the plans from now on."""
        self.conn.execute("set auto_explain.log_min_duration = 0")

    def _notice(self, diagnostic: psycopg.errors.Diagnostic) -> None:
        text = diagnostic.message_primary or ""
        if "plan:" in text:
            document = json.loads(text[text.index("{") :])
            self.plans.append((document["Query Text"], document["Plan"]))


def scans(conn: Conn) -> int:
    conn.execute("select pg_stat_force_next_flush()")
    conn.execute("select 1")
    row = conn.execute("select seq_scan from pg_stat_user_tables where relid = 'supervisor.job'::regclass").fetchone()
    assert row is not None
    return int(row[0])


def buffers(conn: Conn, run: Callable[[Conn], Any]) -> int:
    """Pages that the statement of *run* touches, those inside its functions included."""

    class Explaining:
        def execute(self, query: bytes, params: dict[str, Any]) -> Explaining:
            with psycopg.ClientCursor(conn) as cur:
                self.rows = cur.execute(b"explain (analyze, buffers, format json) " + query, params).fetchall()
            raise Answered(self.rows[0][0][0]["Plan"])

    with pytest.raises(Answered) as answered:
        run(Explaining())  # type: ignore[arg-type]
    plan = answered.value.plan
    return int(plan["Shared Hit Blocks"] + plan["Shared Read Blocks"])


class Answered(Exception):
    """The plan came instead of the rows."""

    def __init__(self, plan: Plan) -> None:
        super().__init__()
        self.plan = plan

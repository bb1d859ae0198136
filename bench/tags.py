"""How fast jobs are found by a tag among millions.

Nine tenths of the jobs are done, and the rest are queued. Tags differ in how many jobs have them, and where these lie.
The bench reads the first page of a list for each tag.
"""

import argparse
import time
from typing import Final

import psycopg

from bench.tools.emptying import settle
from bench.tools.ground import in_turns, opened, server_options
from bench.tools.report import Chart, Report, Say, Shown, Table
from bench.tools.stats import Summary
from supervisor.adapters.psycopg import PsycopgAdapter
from supervisor.control import paging
from supervisor.control.selection import select

HELP: Final = "the time to find jobs by a tag"
_PAGE: Final = 50
#: Each tag, and which of the jobs `n` have it.
_TAGS: Final = {
    "no job": "false",
    "1 in 100000": "mod(n, 100000) = 0",
    "1 in 1000": "mod(n, 1000) = 0",
    "1 in 200": "mod(n, 200) = 0",
    "1 in 5": "mod(n, 5) = 0",
    "the oldest 5 in 100": "n <= %(rows)s / 20",
}


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--rows", type=int, metavar="N", help="jobs (default: 500000, or 5000000 if --full)")
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="rounds per tag (default: %(default)s)")
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Fill, and search for each tag in turns."""
    rows = options.rows or (5_000_000 if options.full else 500_000)
    with opened(options, say) as ground, ground.database("tags") as url, psycopg.connect(url, autocommit=True) as conn:
        say(f"filling {rows:,} jobs")
        _fill(conn, rows)
        settle(url)

        def one(tag: str, number: int) -> float:
            began = time.perf_counter()
            PsycopgAdapter(conn).run(paging.page("supervisor", select({"tags": tag}), limit=_PAGE))
            return (time.perf_counter() - began) * 1000

        times = {tag: Summary.of(found) for tag, found in in_turns(list(_TAGS), options.rounds, one).items()}
        table = [(tag, f"{found.median:.0f}", f"{found.low:.0f}-{found.high:.0f}") for tag, found in times.items()]
        for row in table:
            say(f"{row[0]}: {row[1]} ms ({row[2]})")
        slowest = max(found.median for found in times.values())
        return Report(
            f"tags: a page of {_PAGE} among {rows:,} jobs takes at most {slowest:.0f} ms ({ground.where()})",
            {**ground.facts(), "rows": rows, "page_ms": {tag: found.as_dict() for tag, found in times.items()}},
            [Table("tags", ("jobs with the tag", "ms", "spread"), table)],
            Chart("tags", "ms", "bars", {tag: [found.median] for tag, found in times.items()}),
            [Shown("tags", f"a page by tag among {rows:,} jobs", "<= 1 s", f"{slowest:.0f} ms", slowest <= 1000)],
        )


def _fill(conn: psycopg.Connection, rows: int) -> None:
    each = ", ".join(f"case when {test} then '{tag}' end" for tag, test in _TAGS.items())
    tags = f"nullif(array_remove(array[{each}], null), '{{}}')"
    sizes = {"rows": rows, "done": rows * 9 // 10}
    conn.execute("set synchronous_commit = off")
    conn.execute(
        "insert into supervisor.history (id, finished_at, run_at, created_at, claims, attempts, max_attempts, crashes,"
        f" max_crashes, priority, queue, kind, tags)"
        f" select n, now(), now(), now(), 1, 1, 20, 0, 3, 0, 'default', 'k', {tags}"
        " from generate_series(1, %(done)s::int) n".encode(),
        sizes,
    )
    conn.execute(
        f"insert into supervisor.job (id, kind, tags) select n, 'k', {tags}"
        " from generate_series(%(done)s::int + 1, %(rows)s::int) n".encode(),
        sizes,
    )

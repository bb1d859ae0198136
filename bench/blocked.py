"""What a claim costs when 100,000 blocked jobs are ahead of the jobs that may run.

One client claims as a worker does: it plans, then acknowledges ten jobs and claims the next ten in one round trip. It
gets the same jobs in every case. In the baseline nothing is ahead of them. In the other cases the jobs ahead

    gates        wait for a job with their ordering_key; they are older and in the same lane
    paused       are due in a paused queue that is visited first
    max_running  are due in a queue that is visited first and whose only permit is taken
    rate         are due in a queue that is visited first and has used its one start per hour
    steps        wait in a step for a signal; they are older and in the same lane

Each case has its own database on one server. The cases take turns claim by claim, and their order is reversed each
time.
"""

import argparse
import asyncio
import json
import random
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Final, Self

import psycopg

from bench.tools.ground import Conn, Ground, opened, row, server_options
from bench.tools.report import Chart, Report, Say, Shown, Table
from bench.tools.stats import Summary, percentile
from bench.tools.waiting import let_wait
from supervisor.db.connections.service_connection import ServiceConnection
from supervisor.db.queries import sessions as sessions_sql
from supervisor.db.queries import worker as worker_sql
from supervisor.model.claims import Ack, ClaimedJob, Lane, Mark
from supervisor.worker.claiming.claim_order import LaneMarks

HELP: Final = "a claim behind 100,000 jobs that may not run (gates, steps, paused, limited), against one without"
SCHEMA: Final = "supervisor"
BATCH: Final = 10
AT_MOST: Final = 1.5
_AT_ONCE: Final = 1_000
_WARM: Final = 20
# Nearly every claim visits _HEAD first. The jobs that may run are in _OPEN.
_HEAD: Final = Lane("head", 0)
_OPEN: Final = Lane("default", 0)
_WEIGHTS: Final = {"head": 1000, "default": 1}
_LABELS: Final = {
    "gates": "waiting at a gate",
    "paused": "in a paused queue",
    "max_running": "in a queue at its max_running",
    "rate": "in a queue at its rate limit",
    "steps": "waiting in a step",
}


@dataclass(frozen=True, slots=True)
class Round:
    """The median and the 99th percentile of a round trip, in milliseconds."""

    p50: float
    p99: float


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--blocked", type=int, default=100_000, metavar="N", help="blocked jobs (default: %(default)s)")
    parser.add_argument("--claims", type=int, metavar="N", help="claims per round (default: 500, or 3000 if --full)")
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="rounds per case (default: %(default)s)")
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Block, then measure in turns."""
    claims = options.claims or (3000 if options.full else 500)
    with opened(options, say) as ground, ExitStack() as stack:
        urls = {name: stack.enter_context(ground.database(f"blocked_{name}")) for name in BLOCKS}
        for name, block in BLOCKS.items():
            with psycopg.connect(urls[name], autocommit=True) as conn:
                block(conn, options.blocked)
                conn.execute("vacuum (analyze) supervisor.job")
                found = row(conn, "select count(*) from supervisor.job where lease is null")[0]
                if found != (0 if name == "nothing" else options.blocked):
                    raise RuntimeError(f"{found} jobs are blocked by {name}, not {options.blocked}")
                say(f"{name}: {found:,} jobs are ahead of the others")

        rounds: dict[str, list[Round]] = {name: [] for name in BLOCKS}
        for number in range(1, options.rounds + 1):
            for name, found in asyncio.run(_measure(urls, claims)).items():
                rounds[name].append(found)
                say(f"round {number}: {name} p50 {found.p50:.3f} ms, p99 {found.p99:.3f} ms")
        return _report(ground, rounds, options.blocked, claims, say)


# ---- the blocked jobs


def _nothing(conn: Conn, count: int) -> None:
    """Leave the queue empty."""


def _gates(conn: Conn, count: int) -> None:
    one = {"kind": "bench.noop", "ordering_key": "one"}
    conn.execute("select from supervisor.enqueue('bench.noop', ordering_key => 'one')")
    row(conn, "select looked from supervisor.pass_gates('-infinity', 200)")
    _hold_one(conn, _OPEN)
    for at in range(0, count, _AT_ONCE):
        many = json.dumps([one] * min(_AT_ONCE, count - at))
        conn.execute("select from supervisor.enqueue_many(%s::jsonb)", [many])
    while row(conn, "select looked from supervisor.pass_gates('-infinity', 5000)")[0]:
        pass


def _paused(conn: Conn, count: int) -> None:
    _due(conn, count)
    conn.execute("select supervisor.pause_queue('head')")


def _full(conn: Conn, count: int) -> None:
    _due(conn, 1)
    conn.execute("select supervisor.set_queue('head', max_running => 1)")
    row(conn, "select supervisor.count_queue('head', limited_at, '{}', '{}') from supervisor.queue")
    _hold_one(conn, _HEAD)
    _due(conn, count)


def _rated(conn: Conn, count: int) -> None:
    _due(conn, 1)
    conn.execute("select supervisor.set_queue('head', rate_limit => 1, rate_period => '1 hour')")
    _hold_one(conn, _HEAD)
    _due(conn, count)


def _steps(conn: Conn, count: int) -> None:
    let_wait(conn.info.dsn, count)


BLOCKS: Final[dict[str, Callable[[Conn, int], None]]] = {
    "nothing": _nothing,
    "gates": _gates,
    "paused": _paused,
    "max_running": _full,
    "rate": _rated,
    "steps": _steps,
}


def _due(conn: Conn, count: int) -> None:
    conn.execute(
        "insert into supervisor.job (kind, queue) select 'bench.noop', 'head' from generate_series(1, %s)", [count]
    )


def _hold_one(conn: Conn, lane: Lane) -> None:
    """Let another worker hold one job of *lane* for the whole bench."""
    conn.execute("select supervisor.open_session(1, 1, 'other', 86400)")
    held = row(
        conn,
        "select id from supervisor.work(1, '{}', '{}', '{}', 1, array[%s], array[%s]::smallint[],"
        " array['1970-01-01 00:00:00+00']::timestamptz[], '{0}', 1, '1 s', 1, null)",
        [lane.queue, lane.priority],
    )
    if held[0] is None:
        raise RuntimeError(f"there was no job to hold in {lane.queue}")


# ---- claiming


async def _measure(urls: dict[str, str], claims: int) -> dict[str, Round]:
    took: dict[str, list[float]] = {name: [] for name in urls}
    async with AsyncExitStack() as stack:
        claimers = {name: await stack.enter_async_context(Claimer(url, claims + _WARM)) for name, url in urls.items()}
        for turn in range(claims + _WARM):
            for name in urls if turn % 2 else reversed(urls):
                took[name].append(await claimers[name].claim())
    return {name: Round(percentile(some[_WARM:], 50), percentile(some[_WARM:], 99)) for name, some in took.items()}


class Claimer:
    """Claims as one worker does. It adds enough jobs for the given number of claims."""

    def __init__(self, url: str, claims: int) -> None:
        self._url = url
        self._claims = claims
        self._session = random.getrandbits(62) | 1
        self._marks = LaneMarks(_WEIGHTS)
        self._held: list[ClaimedJob] = []

    async def __aenter__(self) -> Self:
        self._conn = conn = await ServiceConnection.connect(self._url, autocommit=True)
        await sessions_sql.open_session(conn, SCHEMA, session=self._session, parent=1, name="bench", lease_s=86400.0)
        await conn.execute(
            "insert into supervisor.job (kind, queue) select 'bench.noop', 'default' from generate_series(1, %s)",
            [self._claims * BATCH],
        )
        self._marks.publish([(_HEAD, Mark()), (_OPEN, Mark())])
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._send(0)
        await sessions_sql.close_session(self._conn, SCHEMA, session=self._session)
        await self._conn.close()

    async def claim(self) -> float:
        """Acknowledge the held jobs and claim the next batch. Return the milliseconds that this took."""
        began = time.perf_counter()
        await self._send(BATCH)
        took = (time.perf_counter() - began) * 1000
        if len(self._held) != BATCH:
            raise RuntimeError(f"a claim brought {len(self._held)} jobs of {BATCH}")
        return took

    async def _send(self, limit: int) -> None:
        lanes, marks, lookback_s = self._marks.plan()
        acks = [Ack(job.id, job.token, 0.0) for job in self._held]
        answer = await worker_sql.work(
            self._conn, SCHEMA, session=self._session, acks=acks, keep=1, lanes=lanes, marks=marks, limit=limit,
            lookback_s=lookback_s,
        )  # fmt: skip
        self._marks.update_from_reply(lanes, answer, lookback_s)
        self._held = answer.jobs


def _report(ground: Ground, rounds: dict[str, list[Round]], blocked: int, claims: int, say: Say) -> Report:
    p50 = {name: Summary.of([one.p50 for one in found]) for name, found in rounds.items()}
    p99 = {name: Summary.of([one.p99 for one in found]) for name, found in rounds.items()}
    # The machine's speed drifts, so take the ratio in each round and use the median.
    ratios = {
        name: Summary.of([one.p50 / plain.p50 for one, plain in zip(found, rounds["nothing"], strict=True)])
        for name, found in rounds.items()
    }
    table = Table(
        "blocked",
        ("blocked jobs ahead", "p50 ms", "spread", "p99 ms", "p50 / nothing blocked"),
        [
            (
                name if name == "nothing" else f"{blocked:,} {_LABELS[name]}",
                f"{p50[name].median:.3f}", f"{p50[name].low:.3f}-{p50[name].high:.3f}",
                f"{p99[name].median:.3f}", f"{ratios[name].median:.2f}",
            )
            for name in rounds
        ],
    )  # fmt: skip
    say(f"\n{table.markdown()}")
    worst = max(ratios, key=lambda name: ratios[name].median)
    measured = ", ".join(f"{name} {ratios[name].median:.2f}" for name in rounds if name != "nothing")
    figures: dict[str, Any] = {
        **ground.facts(),
        "blocked": blocked,
        "claims": claims,
        "batch": BATCH,
        "p50_ms": {name: one.as_dict() for name, one in p50.items()},
        "p99_ms": {name: one.as_dict() for name, one in p99.items()},
        "times": {name: one.as_dict() for name, one in ratios.items()},
    }
    return Report(
        f"blocked: a claim takes {p50['nothing'].median:.2f} ms. If {blocked:,} jobs before it must not run, it takes "
        f"longer by these factors: {measured} ({ground.where()})",
        figures,
        [table],
        Chart(
            f"Round trip of a claim, {blocked:,} blocked jobs before it",
            "ms",
            "bars",
            {name: [one.median] for name, one in p50.items()},
            spread={name: (one.low, one.high) for name, one in p50.items()},
        ),
        [
            Shown(
                "blocked",
                f"claims with {blocked:,} blocked jobs before them",
                f"at most {AT_MOST:g} times the cost without",
                f"{ratios[worst].median:.2f} times ({worst})",
                ratios[worst].median <= AT_MOST,
            )
        ],
    )

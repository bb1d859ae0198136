"""Random families of equal jobs that restart, fail repeatedly and are retried. No two of them may share a key.

The causes are deleted between commands, as retention does, so the derivation alone must keep the keys apart.
"""

from random import Random
from typing import ClassVar

import psycopg

from supervisor import AsyncJob, Cancel, Ended, Job, NewJob, cancel_jobs, enqueue, handler, retry_jobs, workflow
from supervisor.errors import JobsFailed
from supervisor.testing import drain
from tests.workflows.ledger.books import Books, Violation

_COMMANDS = 5
_UNSEEDED = "select count(*) from supervisor.cause where seed is null"


async def use_key(job: Job) -> int:
    Comparison.current.books.owns(job.id, job.step_key())
    return 1


async def reverse(job: Job, result: object) -> None:
    await use_key(job)


async def leaf(job: AsyncJob) -> int:
    return await job.step("call", use_key, job)


async def failed(job: AsyncJob, ended: Ended) -> None:
    await job.step("call", use_key, job)


async def family(job: AsyncJob, gathers: list, rounds: int) -> None:
    await job.step("call", use_key, job)
    for item, children in gathers:
        jobs = [NewJob("keys.leaf") if child is None else NewJob(*child) for child in children]
        try:
            await job.gather("parts", jobs, item=item)
        except JobsFailed:
            if item is None:
                raise
    if rounds:
        Comparison.current.books.totals["restarts"] += 1
        job.restart(gathers=gathers, rounds=rounds - 1)
    if Comparison.current.rng.random() < 0.5:
        raise Cancel("out of order")


def declare() -> None:
    handler("keys.leaf")(leaf)
    on_failure = workflow("keys.failed")(failed)
    workflow("keys.saga", compensate={"call": reverse, "parts": reverse}, on_failure=on_failure)(family)
    workflow("keys.plain", when_dead=on_failure, on_failure=on_failure)(family)


def _family(rng: Random, depth: int) -> tuple[str, dict]:
    child = _family(rng, depth - 1) if depth and rng.random() < 0.5 else None
    gathers = [(rng.choice((None, None, "a")), [child] * rng.randint(1, 2)) for _ in range(rng.randint(1, 2))]
    return rng.choice(("keys.saga", "keys.plain")), {"gathers": gathers, "rounds": int(rng.random() < 0.3)}


class Comparison:
    current: ClassVar[Comparison]

    def __init__(self, conn: psycopg.Connection, rng: Random) -> None:
        self._conn, self.rng, self.books = conn, rng, Books()

    def play(self) -> None:
        """Raises Violation."""
        Comparison.current, conn, rng = self, self._conn, self.rng
        self.books.history.append(str(program := _family(rng, 1)))
        enqueue(conn, *program)
        for _ in range(_COMMANDS):
            drain(conn)
            self.books.check_keys()
            if conn.execute(_UNSEEDED).fetchone()[0]:
                raise Violation("shared seed: of two jobs")
            conn.execute("delete from supervisor.cause")
            if not (
                ended := [job_id for [job_id] in conn.execute("select id from supervisor.dead_letter order by id")]
            ):
                break
            job_id, from_start = rng.choice(ended), rng.random() < 0.5
            self.books.history.append(f"retry {job_id}, {from_start=}")
            self.books.totals["retries"] += 1
            retry_jobs(conn, job_id, **({"from_start": True} if from_start else {"dependent": "keep"}))
            if rng.random() < 0.2:
                cancel_jobs(conn, job_id)

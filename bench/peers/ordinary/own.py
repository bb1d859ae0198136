"""pg-supervisor, with synchronous handlers. The bench starts its supervisor."""

import os
from typing import Final

import psycopg

from bench.peers.ordinary import jobs
from supervisor import Job, NewJob, enqueue_many, handler

_COMMITS_SEPARATELY: Final = bool(os.environ.get("BENCH_SEPARATELY"))


@handler("compute")
def compute(n: int, ms: int) -> None:
    """Compute."""
    jobs.perform("compute", n, ms)


@handler("http")
def http(n: int, ms: int) -> None:
    """Call the server."""
    jobs.perform("http", n, ms)


@handler("transaction")
def transaction(job: Job, n: int, ms: int) -> None:
    """Write in the job's own transaction, or with the code that the other queues run."""
    if _COMMITS_SEPARATELY:
        jobs.perform("transaction", n, ms)
        return
    with job.transaction() as conn:
        conn.execute(jobs.WRITE, (n, ms))
    jobs.note(n)


@handler("orm")
def orm(n: int, ms: int) -> None:
    """Query through the ORM."""
    jobs.perform("orm", n, ms)


@handler("urgent")
def urgent(n: int, ms: int) -> None:
    """Do nothing."""
    jobs.note(n)


if __name__ == "__main__":
    with psycopg.connect(jobs.BROKER, autocommit=True) as producer:
        for batch in jobs.requests():
            new = [NewJob(kind, {"n": n, "ms": ms}, priority=-5 * (kind == "urgent")) for kind, n, ms in batch]
            enqueue_many(producer, new)

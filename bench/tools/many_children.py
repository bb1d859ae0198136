"""The processor time to cancel and compensate a saga with 10,000 child jobs, against one with 1,000.

Half of the child jobs have succeeded, and the others have failed. This process runs the saga and its compensation
without a supervisor, and adds its own time to that of its backend. Run it with `python -m bench.tools.many_children`.
"""

import argparse
import time
from typing import Final

import psycopg

from bench.tools.ground import Conn, opened, row, server_options
from bench.tools.machine import cpu_s
from supervisor import AsyncJob, ChildJob, cancel_jobs, handler, workflow
from supervisor.testing import drain

_END_CHILDREN: Final = """
    select supervisor.open_session(1, null, 'bench', 3600);
    update supervisor.job set lease = 1, claims = 1, attempts = 1, started_at = now() where queue = 'children';
    select from (select array_agg(id) as ids, array_agg(claims::bigint) as tokens, array_agg('error'::text) as errors,
                        array_agg(case id % 2 when 0 then 'done' else 'failed' end) as events,
                        array_agg(3600::float8) as seconds
                   from supervisor.job where queue = 'children') runs,
                supervisor.settle(1, ids, tokens, events, errors, null, seconds, seconds, seconds, 1, 100);
    insert into supervisor.result (job_id, value, expires_at) select id, '1', now() + '1 day' from supervisor.history
"""
_LIMIT_S: Final = 900
_reversed: list[int] = []


@handler("children.book", queue="children")
async def _book(number: int) -> int:
    return number


async def _reverse(booking: int | None, child: ChildJob) -> None:
    _reversed.append(child.payload["number"])


@workflow("children.saga", compensate={"bookings": _reverse}, ordering_key="saga")
async def _saga(job: AsyncJob, count: int) -> None:
    await job.gather("bookings", [_book.new_job(number) for number in range(count)])


def measure(conn: Conn, count: int) -> float:
    """The processor seconds for *count* child jobs. Raises unless each is reversed once."""
    saga = _saga.enqueue(conn, count)
    drain(conn, queue="default")
    conn.execute(_END_CHILDREN)
    _reversed.clear()
    before, deadline = time.process_time() + cpu_s(conn.info.backend_pid), time.monotonic() + _LIMIT_S
    cancel_jobs(conn, saga.id)
    while row(conn, "select exists (select from supervisor.job)")[0] and time.monotonic() < deadline:
        drain(conn, queue="default")
        time.sleep(0.2)
    if sorted(_reversed) != list(range(count)):
        raise RuntimeError(f"{len(_reversed)} reversals for {count} child jobs")
    return time.process_time() + cpu_s(conn.info.backend_pid) - before


def main() -> None:
    """Measure both sizes, and print their ratio."""
    parser = argparse.ArgumentParser(description=__doc__)
    server_options(parser)
    seconds = {}
    with opened(parser.parse_args(), print) as ground:
        for count in (1_000, 10_000):
            with ground.database(f"children_{count}") as url, psycopg.connect(url, autocommit=True) as conn:
                seconds[count] = measure(conn, count)
    small, large = seconds.values()
    print(f"1,000 child jobs: {small:.1f} s; 10,000: {large:.1f} s, which is {large / small:.1f} times as much")


if __name__ == "__main__":
    main()

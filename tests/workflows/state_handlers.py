"""Workflows that count upwards in their state and their progress. The published release runs them without a state."""

import asyncio
import os
import time

from supervisor import Job, handler, workflow

_WRITES = """
create table writes (id serial, state jsonb, progress real);
create function note_write() returns trigger language plpgsql security definer as $$
begin
    insert into public.writes (state, progress) values (new.workflow_state, new.progress);
    return null;
end $$;
create trigger note_write after update of workflow_state, progress on supervisor.job
    for each row execute function note_write()
"""


def record_writes(conn):
    """Keep each state and progress that is written, until the transaction or the database ends."""
    conn.execute(_WRITES)


def written(conn, column="state"):
    """The values that a reader could have seen, in their order."""
    values = [value for (value,) in conn.execute(f"select {column} from writes where {column} is not null order by id")]
    return [value for value, earlier in zip(values, [None, *values], strict=False) if value != earlier]


def report(job: Job, number: int) -> None:
    if hasattr(job, "set_state"):
        job.set_state(number)
    job.progress(number / 64)


async def in_step(job: Job, number: int) -> int:
    report(job, number)
    return number


@handler("state.part")
async def part(number: int) -> int:
    return number


@workflow("state.order", result_for=3600)
async def order(job: Job) -> int:
    report(job, 1)
    await job.step("one", in_step, job, 2)
    await job.wait_for("go")
    report(job, 3)
    return await job.step("two", in_step, job, 4)


@workflow("state.busy")
async def busy(job: Job, gate: str) -> None:
    """Sets two states between two waits, slowly enough for a worker to store each."""

    async def one(number: int) -> None:
        await job.gather("part", [part.new_job(number)], item=number)
        finished.append(number)
        report(job, len(finished))

    finished: list[int] = []
    await job.wait_all([job.spawn("one", one, number) for number in range(8)])
    report(job, 9)
    await asyncio.sleep(1.2)
    report(job, 10)
    while not os.path.exists(gate):
        await asyncio.sleep(0.05)
    await job.wait_for("go")
    report(job, 11)


@workflow("state.busy_sync")
def busy_sync(job: Job, gate: str) -> None:
    def one(number: int) -> None:
        job.gather("part", [part.new_job(number)], item=number)

    job.wait_all([job.spawn("one", one, number) for number in range(2)])
    report(job, 9)
    time.sleep(1.2)
    report(job, 10)
    while not os.path.exists(gate):
        time.sleep(0.05)
    job.wait_for("go")
    report(job, 11)


@workflow("state.heartbeat")
def heartbeat(job: Job, gate: str) -> None:
    def export() -> None:
        while not os.path.exists(gate):
            job.progress()
            time.sleep(0.05)

    job.step("export", export)

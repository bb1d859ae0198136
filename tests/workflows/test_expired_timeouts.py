"""A timeout of zero or less expires at once, and whatever arrived in time counts, however late the worker is."""

from datetime import timedelta

import pytest

from supervisor import Job, job_stack, result_of, send, signal, stream_of
from supervisor.errors import MessageTimeout, SignalTimeout
from supervisor.testing import drain, run
from tests.db.shared import shares_db
from tests.support.failure_handling import declared
from tests.workflows.stage import DAY, db, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures

LATE = (TimeoutError, SignalTimeout, MessageTimeout)
WAITS = {
    "wait_for": lambda job, left: job.wait_for("b", left),
    "wait_for_first": lambda job, left: job.wait_for_first(["a", "b"], left),
    "receive": lambda job, left: job.receive("b", left),
    "receive_until": lambda job, left: job.receive_until("b", bool, left),
    "wait_all": lambda job, left: job.wait_all([job.spawn("one", job.wait_for, "b", left)]),
}


@pytest.mark.parametrize("there", [True, False])
@pytest.mark.parametrize("in_block", [True, False])
@pytest.mark.parametrize(("plain", "left"), [(True, 0), (False, timedelta(hours=-1)), (False, -1)])
@pytest.mark.parametrize("wait", WAITS)
def test_a_wait_with_an_expired_timeout_returns_only_what_has_arrived(stage, wait, plain, left, in_block, there):
    own, of_block = (None, left) if in_block else (left, DAY)

    def in_thread(job: Job):
        try:
            with job.timeout(of_block):
                WAITS[wait](job, own)
        except LATE:
            job.step("say", stage.do, "late")
        job.sleep("rest", DAY)

    async def on_loop(job: Job):
        try:
            async with job.timeout(of_block):
                await WAITS[wait](job, own)
        except LATE:
            await job.step("say", stage.do, "late")
        await job.sleep("rest", DAY)

    stage.id = declared(in_thread if plain else on_loop).enqueue(stage.conn).id
    if there:
        signal(stage.conn, "b")
        send(stage.conn, stage.id, "b", 1)
    assert stage.go().effects == ([] if there else ["late"])
    assert stage.finish().done() == ([] if there else ["late"])


@pytest.mark.parametrize("left", [0, -1])
@pytest.mark.parametrize("way", ["step", "transaction", "step in a block", "gather in a block"])
def test_no_effect_begins_after_the_timeout_has_expired(stage, way, left):
    async def charge(*conn):
        stage.do("charge")

    async def order(job: Job):
        await job.sleep("none", left)
        with pytest.raises(TimeoutError):
            if way == "step":
                await job.step("charge", charge, timeout=left, attempts=3)
            elif way == "transaction":
                await job.step_transaction("charge", charge, timeout=left)
            else:
                async with job.timeout(left):
                    await (job.step("charge", charge) if "step" in way else job.gather("all", [child.new_job()]))
        await job.sleep("rest", DAY)

    child = declared(lambda: stage.do("child"))
    assert stage.play(order).done() == []
    assert len(stage.ran) == 2


def test_a_step_with_an_expired_timeout_returns_its_recorded_result(stage):
    async def order(job: Job):
        paid = await job.step("charge", stage.do, "charge", timeout=60 if job.token == 1 else -1)
        await job.sleep("rest", DAY)
        return paid

    assert stage.play(order).result == "charge"


def test_a_run_without_a_database_times_out_too(stage):
    def order(job: Job):
        job.wait_for("paid", -1)

    assert isinstance(run(declared(order)).exception, SignalTimeout)


def test_clients_with_an_expired_timeout_get_available_results(db, stage):
    conn = db.connect()
    job = declared(lambda: 7, result_for=DAY).enqueue(conn)
    with pytest.raises(TimeoutError):
        result_of(conn, job, timeout=-1)
    assert job_stack(conn, job, timeout=-1).status == "queued"
    drain(conn)
    assert result_of(conn, job, timeout=timedelta(seconds=-1)) == 7
    assert list(stream_of(conn, job, timeout=-1)) == list(stream_of(conn, job, timeout=0))


def expire(stage):
    """Let the job's timeout pass now, while no worker looks at the job."""
    stage.conn.execute(
        "update supervisor.step set until = clock_timestamp() where job_id = %s and kind = 'sleep'",
        [stage.id],
    )


@pytest.mark.parametrize("in_time", [True, False])
@pytest.mark.parametrize("way", ["thread", "task", "race"])
def test_a_late_worker_counts_each_approval_that_came_in_time(stage, way, in_time):
    def in_thread(job: Job):
        try:
            with job.timeout(DAY):
                return [job.wait_for("a"), job.receive("b"), job.wait_for("c")]
        except TimeoutError:
            return "late"

    async def approvals(job: Job):
        return [await job.wait_for("a"), await job.receive("b"), await job.wait_for("c")]

    async def on_loop(job: Job):
        if way == "race":
            both = [job.spawn("approvals", approvals, job), job.spawn("deadline", job.sleep, "deadline", DAY)]
            return await (await job.wait_first(both)) or "late"
        try:
            async with job.timeout(DAY):
                return await approvals(job)
        except TimeoutError:
            return "late"

    stage.start(in_thread if way == "thread" else on_loop)
    if in_time:
        signal(stage.conn, "c", 3)
    signal(stage.conn, "a", 1)
    send(stage.conn, stage.id, "b", 2)
    expire(stage)
    if not in_time:
        stage.conn.execute("update supervisor.step set until = until - interval '1 minute'")
        stage.conn.execute("update supervisor.step set began_at = began_at - interval '1 hour'")
        stage.conn.execute("update supervisor.signal set sent_at = sent_at - interval '2 minutes'")
        stage.conn.execute("update supervisor.message set sent_at = sent_at - interval '2 minutes'")
        signal(stage.conn, "c", 3)
    assert stage.go().result == ([1, 2, 3] if in_time else "late")


def test_a_late_worker_does_not_count_a_signal_that_came_too_late(stage):
    async def order(job: Job):
        with pytest.raises(TimeoutError):
            async with job.timeout(DAY):
                await job.wait_for("a")

    stage.start(order)
    stage.conn.execute("update supervisor.step set until = now() - interval '1 minute' where kind = 'sleep'")
    stage.signal("a").done()


@pytest.mark.parametrize("in_time", [True, False])
def test_a_late_worker_counts_child_jobs_that_ended_in_time(stage, in_time):
    def part() -> None: ...

    async def order(job: Job):
        try:
            async with job.timeout(DAY):
                return await job.gather("parts", [child.new_job()])
        except TimeoutError:
            return "late"

    child = declared(part, queue="parts")
    stage.id = declared(order, result_for=DAY).enqueue(stage.conn).id
    drain(stage.conn, queue="default")
    if not in_time:
        expire(stage)
        stage.conn.execute("update supervisor.step set until = until - interval '1 minute'")
    drain(stage.conn, queue="parts")
    if in_time:
        expire(stage)
    assert stage.go().result == ([None] if in_time else "late")

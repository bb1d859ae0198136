"""A workflow's state and progress are stored while it runs, waits and after it has ended, and never go back."""

from datetime import date
from unittest.mock import patch

import pytest
from pydantic import BaseModel

from supervisor import Cancel, Job, JobInfo, delete_jobs, get_job, handler, list_jobs, workflow
from supervisor.service.inline.job_services import ConnectionStore
from supervisor.testing import run, survives
from tests.support.erasure import MARK
from tests.workflows.stage import db, key, shared_dbs, stage, turned
from tests.workflows.state_handlers import in_step, order, part, record_writes, report, written

__all__ = ["db", "key", "shared_dbs", "stage"]


class Review(BaseModel):
    pages: int
    due: date


def state_of(stage):
    return get_job(stage.conn, stage.id).state


def nothing() -> None:
    pass


def test_the_state_is_read_while_the_workflow_waits_and_after_it_is_done(stage):
    review = Review(pages=12, due=date(2030, 1, 2))

    async def whole(job: Job):
        job.set_state(review)
        job.progress(0.25, "in review")
        await job.wait_for("go")
        job.set_state("billed")

    waiting = get_job(stage.conn, stage.start(whole, declare=workflow).id)
    assert (waiting.status, waiting.progress, waiting.progress_note) == ("queued", 0.25, "in review")
    assert (waiting.state, waiting.state_as(Review)) == ({"pages": 12, "due": "2030-01-02"}, review)
    with pytest.raises(ValueError, match="does not fit"):
        waiting.state_as(int)

    stage.signal("go").done()
    assert [(one.state, one.progress) for one in list_jobs(stage.conn, status="done")] == [("billed", None)]
    assert [ran.state for ran in stage.ran] == [waiting.state, "billed"]


def test_a_job_without_a_state_has_none(stage):
    info = get_job(stage.conn, part.enqueue(stage.conn, 1))
    assert (info.state, info.state_as(Review)) == (None, None)


def test_a_job_info_that_a_step_recorded_before_it_had_a_state_is_replayed(stage):
    info = get_job(stage.conn, part.enqueue(stage.conn, 1))

    def look() -> JobInfo:
        return info

    async def whole(job: Job):
        recorded = await job.step("look", look)
        await job.wait_for("go")
        job.set_state([recorded.payload, recorded.state])

    stage.start(whole, declare=workflow)
    as_in_0_11 = """
        update supervisor.step set value = (value::jsonb - '{_state, children}'::text[]) #- '{_stored, 3}'
         where name = 'look'
    """
    assert stage.conn.execute(as_in_0_11).rowcount == 1
    assert state_of(stage.signal("go")) == [{"number": 1}, None]


def test_a_replay_keeps_what_a_step_has_set_and_ignores_finally_blocks(stage):
    async def whole(job: Job):
        report(job, 1)
        await job.step("one", in_step, job, 2)
        try:
            await job.sleep("first", 60)
            await job.sleep("second", 600)
        finally:
            report(job, 3)

    record_writes(stage.conn)
    stage.start(whole, declare=workflow).go(100)
    assert (state_of(stage), get_job(stage.conn, stage.id).progress) == (2, 2 / 64)
    stage.finish().done()
    assert written(stage.conn) == [1, 2, 3]


def test_states_that_steps_set_leave_room_for_a_failure_handler(stage):
    async def whole(job: Job):
        job.set_state("begun")
        for number in range(40):
            await job.step("one", job.set_state, [number, "x" * 60_000], item=number)
            if number in (9, 29):
                await job.wait_for(f"go:{number}")
        await job.wait_for("again")
        await job.wait_for("never")

    stage.start(whole, declare=workflow).signal("go:9").signal("go:29").signal("again")
    assert state_of(stage)[0] == 39
    [(recorded_bytes,)] = stage.conn.execute("select sum(octet_length(identity::text)) from supervisor.step")
    assert recorded_bytes < 1_100_000


def test_a_heartbeat_keeps_the_progress_that_a_step_has_reported_in_an_earlier_run(stage):
    async def whole(job: Job):
        await job.step("one", in_step, job, 32)
        await job.wait_for("go")
        job.progress(note="still working")
        await job.wait_for("never")

    info = get_job(stage.conn, stage.start(whole, declare=workflow).signal("go").id)
    assert (info.progress, info.progress_note) == (0.5, "still working")


def test_a_count_of_finished_branches_only_grows(stage):
    async def whole(job: Job):
        async def one(number: int) -> None:
            await job.wait_for(f"page:{number}")
            finished.append(number)
            report(job, len(finished))

        finished = []
        report(job, 0)
        await job.wait_all([job.spawn("one", one, number) for number in range(4)])

    record_writes(stage.conn)
    stage.start(whole, declare=workflow)
    for count, number in enumerate((2, 0, 3, 1), 1):
        assert state_of(stage.signal(f"page:{number}")) == count
    assert written(stage.conn) == [0, 1, 2, 3, 4]
    assert written(stage.conn, "progress")[:4] == [count / 64 for count in range(4)]


def test_no_crash_changes_the_last_state_or_shows_an_older_one(stage):
    async def write(conn, job: Job) -> None:
        job.set_state(3)

    @workflow("state.crashing")
    async def whole(job: Job) -> None:
        job.set_state(1)
        await job.wait_for("go")
        job.set_state(2)
        await job.step_transaction("write", write, job)
        await job.sleep("rest", 60)

    def check():
        [done] = list_jobs(stage.conn, status="done", kind="state.crashing")
        assert (done.state, written(stage.conn)) == (3, sorted(written(stage.conn)))

    record_writes(stage.conn)
    assert survives(stage.conn, whole, signals={"go": None}, state=check)


@pytest.mark.parametrize("is_added", [True, False])
def test_the_call_can_be_added_or_removed_while_a_workflow_waits(stage, is_added):
    async def whole(job: Job):
        if turned(job, not is_added, is_added):
            job.set_state("begun")
        await job.step("one", stage.do, "one")
        await job.wait_for("go")

    assert stage.start(whole, declare=workflow).signal("go").done() == ["one"]
    assert state_of(stage) == "begun"


def test_a_retry_from_a_step_goes_back_to_the_state_at_that_step(stage):
    async def whole(job: Job):
        job.set_state("begun")
        await job.step("one", nothing)
        await job.step("two", nothing)
        await job.wait_for(turned(job, "sent", "never"), timeout=turned(job, 0, None))

    async def failing(job: Job):
        try:
            await whole(job)
        except TimeoutError:
            job.set_state("failed")
            raise Cancel("no answer") from None

    stage.play(failing, declare=workflow).error("cancel")
    assert state_of(stage) == "failed"
    assert (stage.retry(from_step="two").status, state_of(stage)) == ("queued", "begun")


def test_a_restart_keeps_the_state_and_clears_the_progress(stage):
    async def whole(job: Job, month: int = 1):
        await job.wait_for(f"month:{month}")
        report(job, month)
        job.restart(month=month + 1)

    info = get_job(stage.conn, stage.start(whole, declare=workflow).signal("month:1").id)
    assert (info.status, info.state, info.progress) == ("queued", 1, None)


def test_a_synchronous_handler_stores_its_state_before_its_transaction_finishes_it(stage):
    def whole(job: Job):
        job.set_state("booked")
        with job.transaction() as conn:
            conn.execute("create temporary table booked ()")

    stage.play(whole).done()
    assert state_of(stage) == "booked"


@pytest.mark.parametrize(
    ("value", "said"), [(object(), "no JSON form"), ("x" * 70_000, "limit is 65536")], ids=["object", "large"]
)
def test_a_value_that_cannot_be_stored_makes_the_job_dead(stage, value, said):
    async def whole(job: Job):
        job.set_state(value)

    assert said in stage.play(whole, declare=workflow).error("step")


@pytest.mark.usefixtures("key")
@pytest.mark.parametrize("by_tag", [True, False])
def test_the_state_is_encrypted_and_erased_like_the_payload(stage, by_tag):
    async def whole(job: Job):
        await job.step("one", job.set_state, MARK)
        job.progress(0.5)
        await job.wait_for("go")

    stage.id = workflow("state.secret")(whole).at(tags=["ann"]).enqueue(stage.conn).id
    assert (state_of(stage.go()), get_job(stage.conn, stage.id).progress) == (MARK, 0.5)
    for table in ("job", "step"):
        assert MARK not in str(stage.conn.execute(f"select * from supervisor.{table}").fetchall())
    assert state_of(stage.signal("go")) == MARK
    assert stage.conn.execute("select workflow_state ? 'encrypted' from supervisor.history").fetchall() == [(True,)]
    delete_jobs(stage.conn, tags="ann") if by_tag else delete_jobs(stage.conn, stage.id)
    assert stage.conn.execute("select from supervisor.jobs").fetchall() == []


@pytest.mark.parametrize("sets_state", [False, True])
def test_steps_and_waits_need_no_more_statements_than_without_this_feature(stage, sets_state):
    async def whole(job: Job):
        for number in range(3):
            if sets_state:
                job.set_state(number)
            await job.step("one", nothing)
        await job.wait_for("go")

    with patch.object(ConnectionStore, "store", autospec=True, side_effect=ConnectionStore.store) as store:
        stage.start(whole, declare=workflow)
    assert store.call_count == 4, "the start of the first step, and the end of each"
    assert state_of(stage) == (2 if sets_state else None)


def test_a_test_without_a_database_sees_the_state():
    assert run(order).state == 2
    assert run(handler("state.none")(nothing)).state is None
    Job(id=1, kind="k").set_state(1)

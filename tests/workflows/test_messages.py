"""A job receives each message once and in order, whatever its handler cancels, and wherever its process dies."""

import asyncio
from contextlib import suppress

import psycopg
import pytest

from supervisor import Cancel, Job, cancel_jobs, delete_jobs, enqueue, handler, send, signal
from supervisor.core.db.fetch import rows_sync
from supervisor.core.db.queries import messages as messages_sql
from supervisor.core.model.steps import MAX_MESSAGES
from supervisor.core.runtime import encryption
from supervisor.errors import BranchCancelled, InvalidJob, MessageRefused, MessageTimeout
from supervisor.testing import drain, survives
from tests.db.budgets.meter import read_so_far
from tests.support.queue import pruning
from tests.workflows.stage import DAY, db, key, shared_dbs, stage

__all__ = ["db", "key", "shared_dbs", "stage"]

ENTRIES_READ = """
select (select value from supervisor.result where job_id = %s), sum(pg_stat_get_xact_tuples_returned(indexrelid))::int
  from pg_index where indrelid in ('supervisor.message'::regclass, 'supervisor.step'::regclass)
"""
BACKLOG = """
insert into supervisor.message (job_id, topic, value)
select 1, 't', to_json(repeat('x', 100)) from generate_series(1, %s)
"""
# Every other wait is cancelled, so each message is returned once.
RECEIVE_ALL = """
do $$ begin
    for i in 1 .. 2 * (select count(*) from supervisor.message) loop
        insert into supervisor.step (job_id, name, number, place, kind, state)
        values (1, 't', i, i, 'message', case when i % 2 = 0 then 'done' else 'woken' end);
        perform supervisor.offer_messages('{1}', '{t}', array[i]);
    end loop;
end $$
"""


def post(stage, *messages):
    """Send messages that are written as "topic value"."""
    for message in messages:
        send(stage.conn, stage.id, *message.split())
    return stage


def waiting(stage):
    return [
        f"{one.topic} {one.value[1:-1]}" for one in messages_sql.read_mailbox(stage.conn, "supervisor", stage.id).first
    ]


def stored(stage):
    return stage.conn.execute("select count(*) from supervisor.message").fetchone()[0]


@pytest.mark.parametrize("plain", [False, True])
def test_messages_of_a_topic_are_received_in_order(stage, plain):
    async def awaits(job: Job) -> list[str]:
        return [await job.receive("answer") for _ in range(3)]

    def blocks(job: Job) -> list[str]:
        return [job.receive("answer") for _ in range(3)]

    stage.start(blocks if plain else awaits)
    assert stage._column("waits_for") == "message"
    assert post(stage, "other one").go().events == ["waiting"]
    post(stage, "answer no").go()
    post(stage, "answer maybe", "answer yes", "answer late").go()
    assert stage.result == ["no", "maybe", "yes"]
    assert (waiting(stage), stored(stage)) == (["other one", "answer late"], 2)


def test_a_failed_attempt_gets_the_same_message_again(stage):
    flaky = stage.failing(1)

    async def run(job: Job) -> None:
        for _ in range(2):
            await job.step("handle", flaky, await job.receive("t"))

    assert post(stage.start(run), "t a", "t b").go().finish().done() == ["a failed", "a", "b"]


def bare(job, topic):
    return job.spawn("bare", job.receive, topic)


def wrapped(job, topic):
    async def get():
        return await job.receive(topic)

    return job.spawn("wrapped", get)


def nested(job, topic):
    async def get():
        async with job.timeout(100 * DAY):
            return await wrapped(job, topic)

    return job.spawn("nested", get)


@pytest.mark.parametrize("branch", [bare, wrapped, nested])
def test_the_loser_of_a_race_takes_no_message(stage, branch):
    async def run(job: Job) -> list[str]:
        got = []
        while len(got) < 6:
            both = [branch(job, topic) for topic in "ab"]
            first = await job.wait_first(both)
            for one in both:
                one.cancel()
            got.append(await first)
        return got

    post(stage.start(run), "b 1", "a 2", "a 3").go()
    assert post(stage, "a 4", "b 5", "b 6").go().result == list("123456")


@pytest.mark.parametrize("branch", [bare, wrapped, nested])
def test_a_message_that_is_stored_together_with_the_winner_of_its_race_goes_back(stage, branch):
    async def run(job: Job) -> list[object]:
        both = [job.spawn("stop", job.wait_for, "stop"), branch(job, "t")]
        first = await job.wait_first(both)
        both[1].cancel()
        await job.sleep("a later run sees the same", 60)
        return [first is both[1], await job.receive("t"), await job.receive("t")]

    stage.start(run).conn.execute("select supervisor.signal('stop')")
    assert post(stage, "t a", "t b").go().finish().result == [False, "a", "b"]


@pytest.mark.parametrize("turns", range(12))
def test_a_branch_has_either_ended_with_its_message_or_has_taken_none(stage, turns):
    """The handler cancels it at a moment that is not stored."""

    async def run(job: Job) -> list[str]:
        await job.wait_for("go")
        has_it = asyncio.Event()

        async def get():
            value = await job.receive("t")
            has_it.set()
            return value

        branch = job.spawn("get", get)
        await has_it.wait()
        for _ in range(turns):
            await asyncio.sleep(0)
        branch.cancel()
        try:
            return [await branch]
        except BranchCancelled:
            return [await job.receive("t")]

    assert post(stage.start(run), "t a", "t b").signal("go").result == ["a"]


async def own_limit(job):
    return await job.receive("t", timeout=60)


async def limit_around(job):
    async with job.timeout(60):
        return await job.receive("t")


async def limit_of_a_branch(job):
    async with job.timeout(60):
        return await wrapped(job, "t")


@pytest.mark.parametrize("limited", [own_limit, limit_around, limit_of_a_branch])
@pytest.mark.parametrize("in_time", [True, False])
def test_a_late_job_receives_the_earliest_message_and_loses_none(stage, limited, in_time):
    async def run(job: Job) -> list[str]:
        try:
            first = await limited(job)
        except TimeoutError:
            first = "timeout"
        return [first, await job.receive("t")]

    stage.start(run)
    if in_time:
        post(stage, "t a").conn.execute("update supervisor.message set sent_at = now() - interval '2 min'")
    stage.conn.execute("update supervisor.step set until = now() - interval '1 min' where until is not null")
    stage.conn.execute("update supervisor.job set run_at = now()")
    post(stage, "t b")
    assert stage.go().result == (["a", "b"] if in_time else ["timeout", "b"])


def test_a_timeout_of_zero_takes_only_what_is_there(stage):
    async def run(job: Job) -> list[str]:
        got = [await job.receive("t")]
        with suppress(MessageTimeout):
            while True:
                got.append(await job.receive("t", timeout=0))
        return got

    assert post(stage.start(run), "t a", "t b", "t c").go().result == ["a", "b", "c"]
    assert stage.events == ["waiting", "done"]


def test_an_uncaught_timeout_ends_the_job_and_a_retry_waits_again(stage):
    async def run(job: Job) -> str:
        return await job.receive("t", timeout=60)

    assert "no message of the topic 't' came in time" in stage.play(run).error("message")
    stage.conn.execute("select supervisor.retry_job(%s)", [[stage.id]])
    assert post(stage.go(), "t a").go().result == "a"


@pytest.mark.parametrize("plain", [False, True])
def test_branches_share_a_topic(stage, plain):
    async def tasks(job: Job) -> None:
        async def work():
            while (item := await job.receive("t", timeout=DAY)) != "end":
                await job.step("do", stage.do, item)

        await job.wait_all([job.spawn("work", work) for _ in range(3)])

    def threads(job: Job) -> None:
        def work():
            while (item := job.receive("t", timeout=DAY)) != "end":
                job.step("do", stage.do, item)

        job.wait_all([job.spawn("work", work) for _ in range(3)])

    stage.start(threads if plain else tasks)
    for some in ("12", "3", "4567"):
        post(stage, *(f"t {item}" for item in some)).go()
    assert sorted(post(stage, *["t end"] * 3).go().done()) == list("1234567")


def test_a_restart_keeps_the_waiting_messages_also_from_a_branch_that_is_left_behind(stage):
    async def run(job: Job, got: str = "") -> str:
        left_behind = None
        for _ in range(2):
            got += await job.receive("t")
        if len(got) < 6:
            left_behind = bare(job, "t")
            job.restart(got=got)
        return got if left_behind is None else ""

    post(stage.start(run), "t a", "t b", "t c", "t d", "t e").go()
    assert stored(stage) == 1
    assert post(stage, "t f").go().result == "abcdef"


@pytest.mark.parametrize("look", ["never", "cancel", "await", "wait_all"])
def test_a_restart_keeps_the_message_of_a_branch_that_the_handler_has_not_looked_at(stage, look):
    async def run(job: Job, again: bool = False) -> str:
        if again:
            return await job.receive("stop")
        stop = bare(job, "stop")
        if look == "wait_all":
            await job.wait_all([stop])
        for _ in range(2):
            await job.receive("work")
        if look == "await":
            await stop
        elif look == "cancel":
            stop.cancel()
        job.restart(again=True)

    stage.start(run)
    for message in ("stop first", "work a", "work b", "stop second"):
        post(stage, message).go()
        if stage.status == "done":
            break
    assert stage.result == ("first" if look in ("never", "cancel") else "second")


def test_a_retry_from_a_step_receives_its_messages_again(stage):
    async def run(job: Job) -> list[str]:
        got = [await job.receive("t") for _ in range(3)]
        if job.token == 2:
            raise Cancel("once")
        return got

    post(stage.start(run), "t a", "t b", "t c", "t d").go().error("cancel")
    assert waiting(stage) == ["t d"]
    assert stage.retry(from_step="t#2").result == ["a", "b", "c"]


def test_a_job_that_replaces_another_gets_the_messages_that_wait(stage):
    async def run(job: Job) -> list[str]:
        return [await job.receive("t"), await job.receive("t")]

    post(stage.start(run, unique_key="k"), "t a").go()
    post(stage, "t b", "t c")
    assert enqueue(stage.conn, stage._column("kind"), unique_key="k", on_conflict="replace").id == stage.id
    assert stage.go().result == ["b", "c"]


def test_a_conversation_survives_each_death(stage):
    @handler("messages.survives", result_for=DAY)
    async def run(job: Job, got: str = "") -> str:
        for _ in range(2):
            got += await limit_of_a_branch(job)
        return got if len(got) == 4 else job.restart(got=got)

    deaths = survives(stage.conn, run, messages=[("t", letter) for letter in "abcd"])
    assert "after the end of the wait 't#2'" in deaths


def test_a_message_counts_when_it_is_committed_even_after_a_later_one(db):
    @handler("messages.late", result_for=DAY)
    async def run(job: Job) -> list[str]:
        return [await job.receive("t"), await job.receive("t")]

    conn = db.connect()
    job = run.enqueue(conn)
    with db.connect(autocommit=False) as slow:
        send(slow, job, "t", "undone")
        slow.rollback()
        send(slow, job, "t", "slow")
        conn.execute("select supervisor.send(%s, 't', '\"quick\"')", [job.id])
        assert [one.event for one in drain(conn)] == ["waiting"]
    drain(conn)
    assert job.result(conn, timeout=0) == ["quick", "slow"]


def test_a_transaction_that_commits_among_earlier_messages_keeps_its_order(db):
    @handler("messages.overlap", result_for=DAY)
    async def run(job: Job) -> list[str]:
        got = [await job.receive("t")]
        await job.wait_for("committed")
        return got + [await job.receive("t") for _ in range(5)]

    conn = db.connect()
    job = run.enqueue(conn)
    with db.connect(autocommit=False) as slow:
        for sender, value in (slow, "a"), (conn, "1"), (slow, "b"), (conn, "2"), (conn, "3"):
            send(sender, job, "t", value)
        drain(conn)
    send(conn, job, "t", "c")
    signal(conn, "committed")
    drain(conn)
    assert job.result(conn, timeout=0) == ["1", "2", "3", "a", "b", "c"]


def test_a_discarded_message_is_not_received(stage):
    async def run(job: Job) -> list[str]:
        first = await job.receive("t")
        await job.wait_for("go")
        return [first, await job.receive("t"), await job.receive("t")]

    post(stage.start(run), "t a", "t b", "t c", "t d").go()
    stage.conn.execute(
        """select supervisor.discard_message(job_id, id) from supervisor.message where value::text = '"b"'"""
    )
    stage.signal("go")
    assert stage.go().result == ["a", "c", "d"]


def test_received_messages_of_other_topics_do_not_hide_a_waiting_one(stage):
    async def run(job: Job) -> None:
        for topic in "abc":
            await job.receive(topic)
        await job.wait_for("go")

    conn = post(stage.start(run), "a 1", "b 2", "c 3", "d 4").go().conn
    listed = rows_sync(conn, "supervisor", "listed_messages", id=stage.id, most=2)
    assert [row[1:3] for row in listed] == [("b", "received"), ("c", "received"), ("d", "waiting")]


def test_a_returned_message_comes_before_the_waiting_ones(stage):
    """A compensation can remove an earlier step, and keep the latest one."""

    async def run(job: Job) -> None:
        for _ in range(2):
            await job.receive("t")
        await job.wait_for("go")

    conn = post(stage.start(run), "t a", "t b", "t c").go().conn
    conn.execute("select supervisor.leave_steps(job_id, array[min(place)], null) from supervisor.step group by job_id")
    conn.execute("update supervisor.step set name = 't', number = 3, kind = 'message' where kind = 'signal'")
    conn.execute("select supervisor.offer_messages(array[%s::bigint], '{t}', '{3}')", [stage.id])
    assert conn.execute("select value from supervisor.message where step = 3").fetchall() == [("a",)]


def test_a_message_costs_the_same_after_many_others_whose_dead_rows_are_kept(db):
    @handler("messages.many", result_for=DAY)
    async def run(job: Job, count: int) -> list[int]:
        return [await job.receive("t") for _ in range(count)]

    def entries_read(count):
        with db.connect(autocommit=False) as conn:  # a transaction keeps its dead rows, as an old snapshot does
            job = run.enqueue(conn, count)
            for number in range(count):
                send(conn, job, "t", number)
            drain(conn)
            [(result, entries)] = conn.execute(ENTRIES_READ, [job.id])
        assert result == [*range(count)]
        return entries

    assert entries_read(300) <= 13 * entries_read(30)


def test_ten_times_the_backlog_costs_ten_times_the_buffers(db):
    def buffers(count):
        with db.connect() as conn, conn.transaction(force_rollback=True):
            conn.execute(BACKLOG, [count])
            before = read_so_far(conn)
            conn.execute(RECEIVE_ALL)
            _, read = read_so_far(conn, before)["message"]
            steps = conn.execute("select step from supervisor.message order by id").fetchall()
        assert steps == [(2 * number,) for number in range(1, count + 1)]
        return read

    assert buffers(2_500) <= 13 * buffers(250)


def test_a_wait_does_not_read_received_messages_when_the_statistics_show_none(db):
    with db.connect() as conn, conn.transaction(force_rollback=True):
        conn.execute(BACKLOG, [2_000])
        conn.execute("analyze supervisor.message")
        conn.execute("select supervisor.offer_messages('{2}', '{t}', '{1}')")  # the session keeps this plan
        conn.execute("update supervisor.message set taken = true")
        before = read_so_far(conn)
        conn.execute("select supervisor.offer_messages('{1}', '{t}', '{1}')")
        assert "message_pkey" not in read_so_far(conn, before)


def test_a_job_that_cannot_receive_refuses_and_the_transaction_goes_on(stage):
    async def run() -> None: ...

    conn, done = stage.conn, stage.play(run).id
    cancelled, full = enqueue(conn, "k").id, enqueue(conn, "k").id
    cancel_jobs(conn, [cancelled])
    conn.execute(
        "insert into supervisor.message (job_id, topic, value) select %s, 't', '1' from generate_series(2, %s)",
        [full, MAX_MESSAGES],
    )
    send(conn, full, "t")
    for job, reason in {done: "done", cancelled: "cancelled", full: "full", 2**40: "unknown"}.items():
        with pytest.raises(MessageRefused) as refused:
            send(conn, job, "t")
        assert refused.value.reason == reason
        with pytest.raises(psycopg.Error) as in_sql, conn.transaction():
            conn.execute("select supervisor.send(%s, 't')", [job])
        assert in_sql.value.sqlstate == ("54000" if reason == "full" else "55000")
    for bad in [("7", "t"), (full, ""), (full, "t" * 513), (full, "t", "x" * 2**20), (full, "t", object())]:
        with pytest.raises(InvalidJob):
            send(conn, *bad)
    assert stored(stage) == MAX_MESSAGES


def test_messages_stay_as_long_as_their_job(stage):
    async def run(job: Job) -> None:
        await job.wait_for("end")

    def left(history):
        stage.conn.execute("update supervisor.message set check_at = now() - interval '1 s'")
        if not history:
            stage.conn.execute("delete from supervisor.history")
        stage.conn.execute(pruning())
        return stored(stage)

    delete_jobs(stage.conn, [post(stage.start(run), "t deleted").id])
    post(stage.start(run), "t a")
    assert left(history=False) == 1
    stage.signal("end").done()
    assert (left(history=True), left(history=False)) == (1, 0)


def test_messages_are_encrypted(stage, key):
    async def run(job: Job) -> None:
        await job.step("read", stage.do, await job.receive("t"))

    post(stage.start(run), "t secret")
    [(text,)] = stage.conn.execute("select value::text from supervisor.message")
    assert text.startswith(encryption.START)
    assert ("messages", 1) in stage.conn.execute("select store, rows from supervisor.key_usage()").fetchall()
    assert stage.go().done() == ["secret"]

"""send_or_start, messages that a job leaves, and a wait for a condition over messages."""

import pytest

from supervisor import Job, cancel_jobs, hand_on_messages, retry_jobs, send, send_or_start
from supervisor.core.db.fetch import rows_sync
from supervisor.core.db.queries import messages
from supervisor.errors import InvalidJob, MessageRefused, MessageTimeout
from tests.db.shared import shares_db
from tests.support.failure_handling import declared
from tests.workflows.stage import DAY, db, key, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


@pytest.fixture
def chat(stage):
    async def talk(job: Job, user: int):
        while (line := await job.receive("line")) != "bye":
            await job.step("answer", stage.do, user, line)

    return declared(talk, unique_key="chat:{user}")


def left(conn):
    return [one[1:] for one in messages.unreceived(conn, "supervisor", 10)]


@pytest.mark.parametrize("way", ["python", "encrypted", "sql"])
def test_unreceived_messages_of_a_done_job_go_to_the_next_job_in_order(stage, chat, way, request):
    def say(line):
        if way != "sql":
            return send_or_start(stage.conn, chat.new_job(7), "line", line).created
        text = "select created from supervisor.send_or_start(%s, 'chat:{user}', 'line', to_json(%s::text), %s)"
        return stage.conn.execute(text, [chat.kind, line, '{"user": 7}']).fetchone()[0]

    if way == "encrypted":
        request.getfixturevalue("key")
    assert [say(line) for line in ("a", "bye", "b", "c", "bye", "bye", "d")] == [True] + [False] * 6
    assert (stage.go().effects, left(stage.conn)) == (["7 a", "7 b", "7 c", "7 d"], [])


def test_a_handler_that_never_receives_runs_once_for_each_message_and_leaves_it_visible(stage):
    deaf = declared(lambda: stage.do("ran"), unique_key="k")
    for _ in range(3):
        send_or_start(stage.conn, deaf.new_job(), "line")
    assert (stage.go().go().effects, left(stage.conn)) == (["ran"] * 3, [("done", "line", 1)] * 3)


@pytest.mark.parametrize("overtaken", [False, True])
def test_a_message_that_commits_after_the_end_of_its_job_is_not_lost(db, overtaken):
    say = "select id from supervisor.send_or_start('chat', 'k', 'line', %s)"
    with db.connect() as conn, db.connect(autocommit=False) as slow:
        [(first,)] = conn.execute("select id from supervisor.enqueue('chat', unique_key => 'k')")
        slow.execute(say, ["1"])
        send(slow, first, "plain")
        conn.execute("delete from supervisor.job")
        slow.commit()
        if overtaken:
            conn.execute(say, ["2"])
        [(*_, told)] = rows_sync(conn, "supervisor", "pass_gates", since=0, most=100)
        [(second,)] = conn.execute("select id from supervisor.job")
        assert told == [[first, 1, ["plain"], None]]
        assert [one.value for one in messages.read_mailbox(conn, "supervisor", second).first] == ["1", "2"][
            : 1 + overtaken
        ]


def test_the_messages_of_an_ended_job_can_be_handed_on(stage, chat):
    conn = stage.conn
    first, second = send_or_start(conn, chat.new_job(1), "line", "a"), chat.enqueue(conn, 2)
    stage.go()
    for line in "bc":
        send_or_start(conn, chat.new_job(1), "line", line)
    with pytest.raises(InvalidJob, match="has not finished"):
        hand_on_messages(conn, first, second)
    cancel_jobs(conn, first)
    assert left(stage.go().conn) == [("cancelled", "line", 2)]
    with pytest.raises(MessageRefused):
        hand_on_messages(conn, first, first)
    assert hand_on_messages(conn, first, second) == 2
    assert (stage.go().effects, left(conn)) == (["1 a", "2 b", "2 c"], [])


def test_send_or_start_needs_a_key_that_a_living_job_can_hold(stage):
    once = declared(lambda: None)
    with pytest.raises(InvalidJob, match="unique_key"):
        send_or_start(stage.conn, once.new_job(), "line")
    job = once.at(unique_key="k", unique_for=DAY).new_job()
    send_or_start(stage.conn, job, "line")
    with pytest.raises(MessageRefused, match="done"):
        send_or_start(stage.go().conn, job, "line")


def test_a_sender_keeps_no_lock_on_the_history(stage, chat):
    send(stage.conn, chat.enqueue(stage.conn, 1), "line")
    with pytest.raises(MessageRefused):
        send(stage.conn, 10**12, "line")
    held = "select from pg_locks where pid = pg_backend_pid() and relation::regclass::text like '%history%'"
    assert not stage.conn.execute(held).rowcount


@pytest.mark.parametrize("plain", [False, True])
@pytest.mark.parametrize("timeout", [None, DAY])
def test_messages_are_taken_until_the_condition_holds(stage, plain, timeout):
    def vote(job: Job):
        return job.receive_until("vote", lambda votes: sum(votes) >= 2, timeout)

    async def vote_async(job: Job):
        return await vote(job)

    stage.start(vote if plain else vote_async)
    for votes in ([1], [0, 1, 1]):
        for one in votes:
            send(stage.conn, stage.id, "vote", one)
        stage.go()
    assert (stage.result, left(stage.conn)) == ([1, 0, 1], [("done", "vote", 1)])


def test_the_timeout_of_a_condition_counts_for_all_messages_and_a_retry_renews_it(stage):
    async def vote(job: Job):
        try:
            return await job.receive_until("vote", lambda votes: len(votes) == 3, DAY)
        except MessageTimeout as late:
            stage.do(late.received)
            raise

    def limit():
        return stage.conn.execute("select until from supervisor.step where state = 'waiting'").fetchone()[0]

    stage.start(vote)
    first = limit()
    send(stage.conn, stage.id, "vote", 1)
    stage.go()
    assert limit() == first
    stage.finish().error("message")
    retry_jobs(stage.conn, stage.id)
    for one in (2, 3):
        stage.go()
        assert limit() > first
        send(stage.conn, stage.id, "vote", one)
    assert (stage.go().result, stage.effects) == ([1, 2, 3], ["[1]"])

"""A missing `await` in a transaction, and a wait for a result, make a job dead at once."""

from supervisor import result_of
from tests.process.apart import DEADLINE_S, start, wait_status
from tests.support.jobs import enqueue, job

HANDLERS = "tests.process.mistaken_handlers"
RECEIPTS = "select count(*)::int from supervisor.jobs where kind = 'm.receipt'"


def test_a_transaction_commits_only_if_its_calls_were_awaited(db, service):
    start(service, handlers=HANDLERS, queues="default")
    wrong = [id for way in ("block", "signal", "step", "session") for id in enqueue(db, "m.forgets", {"way": way})]
    wrong += enqueue(db, "m.batch")
    wait_status(db, wrong, "dead")
    for id in wrong:
        assert "never awaited" in job(db, id)["last_error"]
        assert job(db, id)["attempts"] == 1
    assert db.value(RECEIPTS) == 0

    ways = ("later", "gathered", "cancelled", "elsewhere")
    wait_status(db, [id for way in ways for id in enqueue(db, "m.awaits", {"way": way})], "done")
    assert db.value(RECEIPTS) == 5


def test_a_handler_may_read_a_result_but_not_wait_for_it(db, service):
    start(service, handlers=HANDLERS, queues="default")
    [finished] = enqueue(db, "m.price")
    [queued] = enqueue(db, "m.price", queue="unserved")
    wait_status(db, [finished], "done")
    for shared in (False, True):
        [waits] = enqueue(db, "m.reads", {"id": queued, "shared": shared, "timeout": 30})
        [polls] = enqueue(db, "m.reads", {"id": queued, "shared": shared, "timeout": 0})
        [reads] = enqueue(db, "m.reads", {"id": finished, "shared": shared})
        assert [result_of(db.connect(), id, timeout=DEADLINE_S) for id in (polls, reads)] == [0, 100]
        wait_status(db, [waits], "dead")
        assert "job.gather" in job(db, waits)["last_error"]

"""A unique key drops only true duplicates. Other conflicts are refused, or get a successor."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from types import SimpleNamespace

import psycopg
import pytest

from supervisor import NewJob, enqueue, enqueue_batch, enqueue_many, handler, send_or_start
from supervisor.core.client import inheriting
from supervisor.core.client.inheriting import drained_run
from supervisor.errors import InvalidHandler, UniqueConflict
from tests.db.shared import shares_db
from tests.support.gates import bring_notes, look
from tests.support.queue import Holder, pruning, stored
from tests.support.waiting import wait_until

pytestmark = shares_db

JOBS = "select id, kind, payload from supervisor.job order by id"
BLOCKED = "select wait_event_type from pg_stat_activity where pid = %s"


def in_bulk(others):
    def call(conn, kind, payload, **options):
        jobs = [NewJob(kind), *(NewJob(kind, unique_key=f"a{n}") for n in range(others))] if others else []
        return enqueue_many(conn, [*jobs, NewJob(kind, payload, unique_key="k")], **options)[-1]

    return call


WAYS = {
    "single": lambda conn, kind, payload, **options: enqueue(conn, kind, payload, unique_key="k", **options),
    "bulk of one": in_bulk(0),
    "small bulk": in_bulk(2),
    "large bulk": in_bulk(30),
    "batch": lambda conn, kind, payload, **options: (
        enqueue_batch(conn, [], NewJob(kind, payload, unique_key="k"), **options).then
    ),
}
each_way = pytest.mark.parametrize("call", WAYS.values(), ids=WAYS)


@pytest.fixture
def worker(db):
    return Holder(db)


def start(worker, **options):
    enqueue(worker.conn, "a", {"n": 0}, unique_key="k", **options)
    return next_run(worker)


def runs_of_key(worker):
    look(worker.conn)
    return [run for run in worker.claim(50).jobs if run.payload != "{}"]


def next_run(worker):
    [run] = runs_of_key(worker)
    return run


def replace(conn, n, **options):
    return enqueue(conn, "a", {"n": n}, unique_key="k", on_conflict="replace", **options)


def cancel(db, job_id):
    db.rows("select supervisor.cancel_job(%s)", [[job_id]])


def record_step(db, job_id, kind):
    db.execute(
        "insert into supervisor.step (job_id, name, number, place, kind, state) values (%s, 's', 1, 1, %s, 'done')",
        [job_id, kind],
    )
    db.execute("update supervisor.job set gated = true where id = %s", [job_id])


@each_way
@pytest.mark.parametrize("on_conflict", [None, "replace"])
@pytest.mark.parametrize("state", ["queued", "running", "done"])
def test_another_kind_is_refused_and_the_transaction_is_unchanged(db, worker, call, on_conflict, state):
    holder = enqueue(worker.conn, "a", {"n": 0}, unique_key="k", unique_for=60 if state == "done" else None)
    if state != "queued":
        run = next_run(worker)
    if state == "done":
        worker.ack(run)
    before = db.rows(JOBS)

    with db.connect(autocommit=False) as conn:
        with pytest.raises(UniqueConflict, match="of the kind 'a', not 'b'") as error:
            call(conn, "b", {"n": 1}, on_conflict=on_conflict)
        assert conn.execute(JOBS).fetchall() == before

    assert (error.value.unique_key, error.value.job_id) == ("k", holder.id)
    assert call(worker.conn, "b", {"n": 1}, on_conflict="skip") == (holder.id, False)


@pytest.mark.parametrize("others", [0, 30])
def test_two_kinds_with_one_key_in_one_bulk_are_refused(db, others):
    jobs = [NewJob("a", unique_key=f"a{n}") for n in range(others)] + [NewJob(kind, unique_key="k") for kind in "ab"]
    with pytest.raises(UniqueConflict, match="another kind"):
        enqueue_many(db.connect(), jobs)
    assert db.rows(JOBS) == []


@pytest.mark.parametrize(
    "call",
    [
        "enqueue('b', unique_key => 'k')",
        "enqueue('b', unique_key => 'k', on_conflict => 'replace')",
        """enqueue_many('[{"kind": "b", "unique_key": "k"}]')""",
        """enqueue_batch('[]', '{"kind": "b", "unique_key": "k"}')""",
    ],
)
def test_sql_raises_for_another_kind(db, call):
    enqueue(db.connect(), "a", unique_key="k")
    with pytest.raises(psycopg.errors.UniqueViolation, match="another kind, 'a'"):
        db.rows(f"select supervisor.{call}")


def test_a_former_name_is_not_another_kind(db):
    @handler("conflicts.new", aliases=["conflicts.old"])
    def renamed() -> None: ...

    conn = db.connect()
    kinds = dict.fromkeys(["conflicts.new", "conflicts.old"], renamed.for_service(5.0))
    db.rows("select supervisor.declare_kinds(%s, 60)", [json.dumps(kinds)])
    first = enqueue(conn, "conflicts.old", unique_key="k")

    assert enqueue(conn, renamed, unique_key="k") == (first.id, False)
    assert enqueue(conn, renamed, unique_key="k", on_conflict="replace") == (first.id, False)
    assert stored(db, first.id)["kind"] == "conflicts.new"


@each_way
@pytest.mark.parametrize("end", ["done", "dead", "failed", "interrupted"])
def test_the_newest_payload_runs_after_the_running_job(db, worker, call, end):
    first = start(worker)
    successor = call(worker.conn, "a", {"n": 1}, on_conflict="replace")
    assert successor.created
    assert call(worker.conn, "a", {"n": 2}, on_conflict="replace") == (successor.id, False)
    assert call(worker.conn, "a", {"n": 3}) == (successor.id, False)
    db.rows(pruning())
    assert runs_of_key(worker) == []

    if end == "done":
        worker.ack(first)
    else:
        worker.settle(first, end, delay_s=3600.0)
        assert stored(db, first.id)["status"] == ("dead" if end == "dead" else "cancelled")

    run = next_run(worker)
    assert (run.id, json.loads(run.payload)) == (successor.id, {"n": 2})
    assert stored(db, run.id)["unique_key"] == "k"
    assert db.rows("select from supervisor.unique_hold") == []


@pytest.mark.parametrize("size", [1, 30])
@pytest.mark.parametrize("end", ["done", "dead", "cancelled", "snoozed"])
def test_a_successor_keeps_its_place_in_the_line_of_its_ordering_key(db, worker, size, end):
    def replace_in_bulk(n):
        others = [NewJob("a", unique_key=f"a{number}") for number in range(1, size)]
        job = NewJob("a", {"n": n}, unique_key="k", ordering_key="o")
        return enqueue_many(worker.conn, [*others, job], on_conflict="replace")[-1]

    first = start(worker, ordering_key="o")
    before = enqueue(worker.conn, "b", {"n": 1}, ordering_key="o")
    if end == "cancelled":
        cancel(db, first.id)
    successor = replace_in_bulk(2)
    after = enqueue(worker.conn, "b", {"n": 3}, ordering_key="o")
    replace_in_bulk(4)
    assert runs_of_key(worker) == []

    with db.connect(autocommit=False) as other:  # the successor cannot leave its gate yet
        other.execute("select from supervisor.job where id = %s for update", [successor.id])
        if end == "done":
            worker.ack(first)
        else:
            worker.settle(first, "interrupted" if end == "cancelled" else end, delay_s=60.0)
        assert runs_of_key(worker) == []
    bring_notes(db)

    ran = []
    while len(ran) < 3:
        for run in wait_until(lambda: runs_of_key(worker)):
            ran.append(run.id)
            worker.ack(run)
    assert ran == [before.id, successor.id, after.id]
    assert db.rows("select from supervisor.key_hold") == []


def test_a_successor_does_not_hold_up_its_ordering_key_while_it_waits(db, worker):
    start(worker)
    replace(worker.conn, 1, ordering_key="o")
    child = enqueue(worker.conn, "b", {"n": 2}, ordering_key="o")  # the running job may be waiting for this one

    assert next_run(worker).id == child.id


@each_way
@pytest.mark.parametrize("on_conflict", [None, "skip", "replace"])
def test_a_job_that_is_being_cancelled_gets_a_successor(db, worker, call, on_conflict):
    first = start(worker)
    record_step(db, first.id, "step")
    cancel(db, first.id)
    with pytest.raises(UniqueConflict):
        call(worker.conn, "a", {"n": 1}, on_conflict="raise")

    successor = call(worker.conn, "a", {"n": 1}, on_conflict=on_conflict)

    assert successor.created
    assert runs_of_key(worker) == []
    worker.settle(first, "interrupted")
    assert next_run(worker).id == successor.id


def test_a_successor_waits_for_the_failure_handler_of_a_cancelled_job(db, worker):
    db.execute("""select supervisor.declare_follow_ups('{"a": {"parameter": "ended", "job": {"kind": "undo"}}}')""")
    first = start(worker)
    cancel(db, first.id)
    successor = replace(worker.conn, 1)
    worker.settle(first, "interrupted")

    undo = next_run(worker)
    assert undo.kind == "undo"
    worker.ack(undo)
    assert next_run(worker).id == successor.id


@pytest.mark.parametrize("unique_for", [None, 60])
def test_an_open_replacement_holds_up_no_acknowledgement_and_causes_no_overlap(db, worker, unique_for):
    first, producer, other = start(worker), db.connect(autocommit=False), db.connect()
    successor = replace(producer, 1)
    assert worker.ack(first).acked == 1

    with ThreadPoolExecutor(1) as pool:
        second = pool.submit(lambda: replace(other, 2, unique_for=unique_for))
        if unique_for:  # both write the key's row in unique_hold
            db.wait_for(BLOCKED, "Lock", params=[other.info.backend_pid])
        else:
            second.result(30)
        producer.commit()
        ids = list(dict.fromkeys([second.result(30).id, successor.id]))

    assert len(ids) == (1 if unique_for else 2)
    for job_id in ids:
        run = next_run(worker)
        assert run.id == job_id
        worker.ack(run)


def test_two_transactions_that_replace_a_running_job_leave_one_successor(db, worker):
    start(worker)
    producer, other = db.connect(autocommit=False), db.connect()
    successor = replace(producer, 1)
    with ThreadPoolExecutor(1) as pool:
        second = pool.submit(lambda: replace(other, 2))
        db.wait_for(BLOCKED, "Lock", params=[other.info.backend_pid])
        producer.commit()
        assert second.result(30) == (successor.id, False)
    assert stored(db, successor.id)["payload"] == {"n": 2}


def test_a_cancelled_successor_leaves_the_key_to_the_running_job(db, worker):
    first = start(worker)
    successor = replace(worker.conn, 1)
    cancel(db, successor.id)

    assert enqueue(worker.conn, "a", unique_key="k") == (first.id, False)
    with pytest.raises(psycopg.errors.UniqueViolation):
        db.rows("select supervisor.retry_job(%s)", [[successor.id]])


@pytest.mark.parametrize("is_awaited", [False, True])
def test_a_job_that_snoozes_makes_way_for_its_successor_unless_others_wait_for_it(db, worker, is_awaited):
    db.execute("""select supervisor.declare_follow_ups('{"a": {"parameter": "ended", "job": {"kind": "undo"}}}')""")
    first = start(worker)
    successor = replace(worker.conn, 1)
    if is_awaited:
        enqueue(worker.conn, "next", after=[first.id])

    worker.settle(first, "snoozed", delay_s=3600.0)

    assert [run.id for run in runs_of_key(worker)] == ([] if is_awaited else [successor.id])
    assert stored(db, first.id)["reason"] == (None if is_awaited else "replaced")


@contextmanager
def called_by(worker, *ids):
    """Enqueue as the handler of these jobs would."""
    runs = [SimpleNamespace(job=SimpleNamespace(id=job_id)) for job_id in ids]
    with drained_run.set((SimpleNamespace(job=runs[0].job, batch_runs=runs, outcome=None, root=None), worker.session)):
        yield


@pytest.mark.parametrize("is_own", [False, True])
@pytest.mark.parametrize(
    "end", ["failed", "snoozed", "waiting", "released", "crashed", "suspect", "unknown", "unavailable", "held"]
)
def test_only_another_callers_successor_supersedes_a_job(db, worker, is_own, end):
    first = start(worker)
    with called_by(worker, first.id if is_own else first.id + 1000):
        successor = replace(worker.conn, 1)

    worker.settle(first, end, delay_s=3600.0, reason="shop" if end in ("unavailable", "held") else None)

    assert stored(db, first.id)["reason"] == (None if is_own else "replaced")
    assert (successor.id in [run.id for run in runs_of_key(worker)]) != is_own


@each_way
@pytest.mark.parametrize("batch", [(), (10**9,)])
def test_a_job_keeps_its_retries_if_the_latest_replacement_is_its_own(db, worker, call, batch):
    first = start(worker)
    replace(worker.conn, 1)
    with called_by(worker, *batch, first.id):
        call(worker.conn, "a", {"n": 2}, on_conflict="replace")

    worker.settle(first, "failed", delay_s=0.0)

    assert next_run(worker).id == first.id


@each_way
@pytest.mark.parametrize("is_same_worker", [False, True])
def test_a_thread_without_a_jobs_context_supersedes_no_job_of_its_worker(db, worker, call, monkeypatch, is_same_worker):
    first = start(worker)
    monkeypatch.setattr(inheriting, "worker_session", worker.session if is_same_worker else worker.session + 1)
    successor = call(worker.conn, "a", {"n": 1}, on_conflict="replace")

    worker.settle(first, "failed", delay_s=0.0)

    assert next_run(worker).id == (first.id if is_same_worker else successor.id)


def test_a_correction_supersedes_a_job_that_waits_for_a_retry_before_its_own_successor(db, worker):
    first = start(worker)
    with called_by(worker, first.id):
        successor = replace(worker.conn, 1)
    worker.settle(first, "failed", delay_s=3600.0)
    assert runs_of_key(worker) == []

    replace(worker.conn, 2)

    [run] = wait_until(lambda: runs_of_key(worker))
    assert (run.id, json.loads(run.payload), stored(db, first.id)["reason"]) == (successor.id, {"n": 2}, "replaced")


def test_a_replacement_that_commits_after_the_failure_supersedes_the_job(db, worker):
    first, producer = start(worker), db.connect(autocommit=False)
    successor = replace(producer, 1)
    worker.settle(first, "failed", delay_s=3600.0)
    producer.commit()

    assert [run.id for run in wait_until(lambda: runs_of_key(worker))] == [successor.id]


@pytest.mark.parametrize("why", ["step", "message", "dependant", "backfill", "cancelled successor"])
def test_a_failed_job_is_retried_if_something_needs_it(db, worker, why):
    first = start(worker, headers={"backfill": why == "backfill"})
    successor = replace(worker.conn, 1)
    if why == "step":
        record_step(db, first.id, "step")
    elif why == "message":
        say(worker.conn)
    elif why == "dependant":
        enqueue(worker.conn, "next", after=[first.id])
    elif why == "cancelled successor":
        cancel(db, successor.id)

    worker.settle(first, "failed", delay_s=0.0)

    assert next_run(worker).id == first.id


@pytest.mark.parametrize("is_own", [False, True])
@pytest.mark.parametrize("end", ["failed", "snoozed"])
def test_a_successor_of_release_0_11_supersedes_only_another_callers_sleeping_job(db, worker, is_own, end):
    first = start(worker)
    with called_by(worker, first.id if is_own else first.id + 1000):
        replace(worker.conn, 1)
    db.execute("update supervisor.job_after set supersedes = null")

    worker.settle(first, end, delay_s=3600.0)

    assert stored(db, first.id)["reason"] == ("replaced" if end == "snoozed" and not is_own else None)


@each_way
@pytest.mark.parametrize("on_conflict", [None, "replace"])
def test_a_producer_knows_the_aliases_of_its_handlers(db, call, on_conflict):
    @handler("conflicts.renamed", aliases=["conflicts.former"])
    def renamed(n: int = 0) -> None: ...

    with db.connect(autocommit=False) as conn:
        first = enqueue(conn, "conflicts.former", unique_key="k")
        assert call(conn, renamed.kind, {"n": 1}, on_conflict=on_conflict) == (first.id, False)
        with pytest.raises(UniqueConflict, match="not 'b'"):
            call(conn, "b", {"n": 1}, on_conflict=on_conflict)
    assert stored(db, first.id)["kind"] == (renamed.kind if on_conflict else "conflicts.former")


def test_the_error_for_a_jobs_own_key_names_both_remedies(worker):
    with called_by(worker, start(worker).id), pytest.raises(UniqueConflict, match=r'"skip".*"replace"'):
        enqueue(worker.conn, "a", unique_key="k")


def test_a_workflow_that_replaces_itself_is_told_to_restart(db, worker):
    first = start(worker)
    record_step(db, first.id, "step")
    with called_by(worker, first.id), pytest.raises(UniqueConflict, match=r"job\.restart"):
        replace(worker.conn, 1)


def say(conn):
    return send_or_start(conn, NewJob("a", {"n": 9}, unique_key="k"), "line", "hello")


@pytest.mark.parametrize("state", ["running", "waiting", "being cancelled", "done"])
def test_a_message_goes_to_the_workflow_that_blocks_a_successor(db, worker, state):
    first = start(worker)
    successor = replace(worker.conn, 1)
    record_step(db, first.id, "step")
    if state == "waiting":
        worker.settle(first, "waiting", delay_s=3600.0)
    elif state == "being cancelled":
        cancel(db, first.id)
    elif state == "done":
        worker.ack(first)

    receiver = first.id if state in ("running", "waiting") else successor.id
    assert say(worker.conn) == (receiver, False)
    assert db.rows("select job_id from supervisor.message") == [(receiver,)]


@pytest.mark.parametrize("end", ["done", "replaced"])
def test_a_message_that_commits_after_the_end_of_the_earlier_job_goes_to_the_successor(db, worker, end):
    first, sender = start(worker), db.connect(autocommit=False)
    successor = replace(worker.conn, 1)
    assert say(sender).id == first.id
    if end == "done":
        worker.ack(first)
    else:
        worker.settle(first, "waiting", delay_s=3600.0)
        assert stored(db, first.id)["reason"] == "replaced"
    sender.commit()

    look(worker.conn)

    assert db.rows("select job_id from supervisor.message") == [(successor.id,)]


@each_way
@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("kind", ["step", "transaction", "jobs"])
def test_a_workflow_that_has_started_its_steps_is_not_replaced(db, worker, call, is_running, kind):
    first = start(worker) if is_running else enqueue(worker.conn, "a", {"n": 0}, unique_key="k")
    record_step(db, first.id, kind)
    before = db.rows(JOBS)

    with pytest.raises(UniqueConflict, match="Cancel it first"):
        call(worker.conn, "a", {"n": 1}, on_conflict="replace")

    assert db.rows(JOBS) == before
    assert enqueue(worker.conn, "a", unique_key="k") == (first.id, False)


@pytest.mark.parametrize("kind", ["sleep", "signal", "message", "branch"])
def test_a_workflow_that_has_only_waited_is_replaced(db, worker, kind):
    first = enqueue(worker.conn, "a", unique_key="k")
    record_step(db, first.id, kind)

    assert replace(worker.conn, 1) == (first.id, False)
    assert db.rows("select from supervisor.step") == []


@pytest.mark.parametrize("key", ["sync:{acount}", "sync:{}", "sync:{0}", "sync:{ account }", "sync:{order.id}"])
@pytest.mark.parametrize("option", ["unique_key", "ordering_key"])
def test_a_declared_placeholder_must_name_a_parameter(option, key):
    with pytest.raises(InvalidHandler, match=f"{option}: .* is not an argument"):

        @handler("conflicts.misspelt", **{option: key})
        def sync(account: int) -> None: ...

"""`job.gather` returns the results of its jobs, or fails with the reason. The jobs run in a drain.

Elsewhere: what needs a worker or overlapping transactions (test_gather_service.py); cancels in SQL
(test_gather_cancel.py).
"""

import pytest

from supervisor import cancel_jobs, enqueue, result_of, retry_jobs, signal
from supervisor.core.model.payload import MAX_HEADERS_BYTES
from supervisor.testing import drain
from tests.db.shared import db, shared_dbs, shares_db
from tests.support.jobs import job
from tests.support.queue import pruning
from tests.support.upkeep import remove_dead_jobs
from tests.workflows import gather_handlers
from tests.workflows.gathering import DAY_1, DAY_2, error, gather, ids, spec, status

__all__ = ["db", "gather_handlers", "shared_dbs"]
pytestmark = shares_db

HOUR = 3600


@pytest.fixture
def conn(db):
    return db.connect()


def result(conn, job_id):
    return result_of(conn, job_id, timeout=1)


def years_pass(db):
    """Let every result expire, and remove the history."""
    db.execute("update supervisor.result set expires_at = now() - interval '1 day'")
    db.execute("delete from supervisor.history")
    db.execute(pruning(done_days=7, dead_days=30, limit=1000))


# -- results ---------------------------------------------------------------------------------------


def test_results_have_the_types_of_their_handlers(conn):
    parent = gather(
        conn,
        spec("g.day", {"number": 1}),
        spec("g.days", {"number": 2}),
        spec("g.brief"),
        spec("g.nothing"),
        spec("g.unannotated"),
    )
    drain(conn)
    assert result(conn, parent) == [DAY_1, DAY_2, "42", "None", "7"]


def test_results_stay_for_as_long_as_the_parent_waits(db, conn):
    parent = gather(conn, spec("g.brief"), spec("g.day", {"number": 1}), spec("g.day", {"number": 2}, in_=HOUR))
    drain(conn)
    assert db.value("select min(expires_at) > now() + interval '29 days' from supervisor.result")
    years_pass(db)
    drain(conn, ahead=2 * HOUR)
    assert result(conn, parent) == ["42", DAY_1, DAY_2]
    years_pass(db)
    assert db.value("select count(*) from supervisor.result") == 0, "nothing holds them once the parent is done"


def test_results_stay_for_a_dead_parent_whose_child_is_retried_much_later(db, conn):
    parent = gather(conn, spec("g.brief"), spec("g.fails_once", max_attempts=1))
    drain(conn)
    assert "the first time" in error(db, parent, "jobs")
    years_pass(db)
    retry_jobs(conn, [parent, *ids(db, "g.fails_once")])
    drain(conn)
    assert result(conn, parent) == ["42", "8"]


def test_a_deleted_result_is_a_failure(db, conn):
    parent = gather(conn, spec("g.brief"), spec("g.nothing", in_=HOUR))
    drain(conn)
    db.execute("delete from supervisor.result")
    drain(conn, ahead=2 * HOUR)
    text = error(db, parent, "jobs")
    assert "has left no result" in text
    assert "--from 'parts'" in text


@pytest.mark.parametrize(("then", "expected"), [("set", "5"), ("return", "6")])
def test_a_child_that_ends_in_its_own_transaction_has_its_result(conn, then, expected):
    parent = gather(conn, spec("g.commits", {"then": then}))
    drain(conn)
    assert result(conn, parent) == [expected]


def test_a_child_that_raises_after_its_own_transaction_has_failed(db, conn):
    parent = gather(conn, spec("g.commits", {"then": "raise"}))
    drain(conn)
    assert "ValueError: after the commit" in error(db, parent, "jobs")


def test_the_sum_of_results_has_no_limit(db, conn):
    book = enqueue(conn, "g.book", {"pages": 13, "size": 1_400_000}).id
    drain(conn)
    assert job(db, book)["waits_for"] == "signal"
    assert db.value("select max(length(value::text)) from supervisor.step") < 1000
    years_pass(db)
    signal(conn, "print")
    drain(conn)
    assert result(conn, book) == [13, 13 * 1_400_000, *(number % 10 for number in range(13))]


# -- unique keys -----------------------------------------------------------------------------------


def test_a_queued_job_of_another_producer_delivers_its_result(conn):
    enqueue(conn, "g.day", {"number": 2}, unique_key="k", in_=HOUR)
    parent = gather(conn, spec("g.day", {"number": 1}, unique_key="k"))
    drain(conn)
    drain(conn, ahead=2 * HOUR)
    assert result(conn, parent) == [DAY_2]


def test_two_children_with_one_key_share_a_result(conn):
    parent = gather(conn, *(spec("g.day", {"number": number}, unique_key="k") for number in (1, 2)))
    drain(conn)
    assert result(conn, parent) == [DAY_1, DAY_1]


@pytest.mark.parametrize(("kind", "expected"), [("g.brief", "42"), ("g.nothing", "None"), ("g.unannotated", None)])
def test_a_done_job_that_holds_the_key_delivers_its_result_or_the_reason(db, conn, kind, expected):
    enqueue(conn, kind, unique_key="k", unique_for=HOUR)
    drain(conn)
    parent = gather(conn, spec(kind, unique_key="k", unique_for=HOUR))
    drain(conn)
    if expected is None:
        assert "without result_for" in error(db, parent, "jobs")
    else:
        assert result(conn, parent) == [expected]


def test_a_job_of_another_producer_does_not_fail_over_a_result_that_only_a_gather_wants(db, conn):
    other = enqueue(conn, "g.unannotated", {"storable": False}, unique_key="k", in_=HOUR).id
    parent = gather(conn, spec("g.unannotated", unique_key="k"))
    drain(conn)
    drain(conn, ahead=2 * HOUR)
    assert status(db, other) == ["done"]
    assert "has left no result" in error(db, parent, "jobs")


def test_a_key_that_another_kind_holds_is_refused(db, conn):
    other = enqueue(conn, "g.brief", unique_key="k", in_=HOUR).id
    parent = gather(conn, spec("g.nothing"), spec("g.day", {"number": 1}, unique_key="k"))
    drain(conn)
    assert f"jobs[1] (g.day) is held by job {other}, which is of another kind" in error(db, parent, "step")
    assert ids(db, "g.nothing") == []


def test_a_cancel_leaves_the_jobs_of_others_alone(db, conn):
    other = enqueue(conn, "g.nothing", unique_key="other", in_=HOUR).id
    first = gather(conn, *(spec("g.nothing", unique_key=key, in_=HOUR) for key in ("other", "own", "shared", "taken")))
    gather(conn, spec("g.nothing", unique_key="shared"))
    drain(conn)
    _, own, shared, taken = ids(db, "g.nothing")
    assert enqueue(conn, "g.nothing", unique_key="taken", on_conflict="replace", in_=HOUR).id == taken
    cancel_jobs(conn, first)
    assert status(db, other, own, shared, taken) == ["queued", "cancelled", "queued", "queued"]


def test_a_child_with_the_headers_of_its_parent_is_still_its_own(db, conn):
    root = gather(conn, spec("g.forwards"))
    drain(conn)
    cancel_jobs(conn, root)
    assert status(db, *ids(db, "g.nothing")) == ["cancelled"]


# -- cancel and retry ------------------------------------------------------------------------------


@pytest.mark.parametrize("order", ["parent", "parent children", "children parent", "children drain parent"])
def test_after_a_cancel_any_order_of_retries_goes_on(db, conn, order):
    inner = spec("g.parent", {"specs": [spec("g.day", {"number": 2}, in_=HOUR)]})
    parent = gather(conn, spec("g.day", {"number": 1}, in_=HOUR), inner)
    drain(conn)
    cancel_jobs(conn, parent)
    assert db.statuses() == {"cancelled": 4}
    for what in order.split():
        if what == "parent":
            retry_jobs(conn, parent)
        elif what == "children":
            retry_jobs(conn, [one for one in ids(db, "g.day") + ids(db, "g.parent") if one != parent])
        else:
            drain(conn)
    drain(conn)
    assert result(conn, parent) == [DAY_1, repr([DAY_2])]
    assert db.statuses() == {"done": 4}


def test_retention_keeps_a_child_as_long_as_its_parent(db, conn):
    cancelled = gather(conn, spec("g.nothing", in_=HOUR))
    drain(conn)
    cancel_jobs(conn, cancelled)
    remove_dead_jobs(conn, "g.nothing")
    assert db.statuses() == {"cancelled": 2}
    for kind in ("g.parent", "g.nothing"):
        remove_dead_jobs(conn, kind)
    assert db.statuses() == {}


def test_a_retry_does_not_put_back_a_child_that_was_cancelled_by_itself(db, conn):
    parent = gather(conn, spec("g.nothing", in_=HOUR), spec("g.nothing", in_=HOUR))
    drain(conn)
    first, second = ids(db, "g.nothing")
    cancel_jobs(conn, first)
    cancel_jobs(conn, parent)
    retry_jobs(conn, parent)
    drain(conn)
    assert status(db, first, second) == ["cancelled", "done"]
    assert f"job {first} (g.nothing) is cancelled" in error(db, parent, "jobs")


def test_a_cancelled_child_whose_key_is_taken_by_now_is_a_failure(db, conn):
    parent = gather(conn, spec("g.nothing", unique_key="k", in_=HOUR), spec("g.brief", in_=HOUR))
    drain(conn)
    cancel_jobs(conn, parent)
    enqueue(conn, "g.nothing", unique_key="k", in_=HOUR)
    retry_jobs(conn, parent)
    drain(conn)
    assert "1 of 2 jobs" in error(db, parent, "jobs")


def test_links_that_the_previous_release_has_lost_are_made_again(db, conn):
    parent = gather(conn, spec("g.brief", in_=HOUR))
    drain(conn)
    cancel_jobs(conn, parent)
    db.execute("delete from supervisor.job_after")
    [child] = ids(db, "g.brief")
    retry_jobs(conn, [parent, child])
    db.execute("select supervisor.reschedule_job(%s, p_delay => '1 hour')", [[child]])
    drain(conn)
    drain(conn, ahead=2 * HOUR)
    assert result(conn, parent) == ["42"]


def test_beginning_again_cancels_the_old_children_and_gathers_new_ones(db, conn):
    parent = gather(conn, spec("g.brief", in_=HOUR))
    drain(conn)
    db.execute("select supervisor.bury(%s, 'dead', 'attempts')", [parent])
    db.execute("select supervisor.retry_job_from(%s, 'parts')", [parent])
    assert db.value("select count(*) from supervisor.job_after") == 0
    drain(conn)
    drain(conn, ahead=2 * HOUR)
    assert status(db, *ids(db, "g.brief")) == ["cancelled", "done"]
    assert result(conn, parent) == ["42"]


# -- refusals --------------------------------------------------------------------------------------


def nested(depth, innermost):
    return [innermost] if depth == 0 else [spec("g.parent", {"specs": nested(depth - 1, innermost)})]


@pytest.mark.parametrize("depth", [0, 2])
@pytest.mark.parametrize(
    ("own", "child", "said"),
    [
        ({"ordering_key": "k"}, spec("g.nothing", ordering_key="k"), "holds the ordering_key 'k'"),
        ({"ordering_key": "declared"}, spec("g.ordered"), "holds the ordering_key 'declared'"),
        ({"unique_key": "k"}, spec("g.parent", {"specs": []}, unique_key="k"), "has the unique_key of"),
    ],
    ids=["ordering", "declared", "unique"],
)
def test_a_child_behind_the_key_of_an_ancestor_is_refused(db, conn, depth, own, child, said):
    db.execute(
        """insert into supervisor.handler (kind, options) values ('g.ordered', '{"ordering_key": "declared"}')"""
    )
    root = gather(conn, *nested(depth, child), **own)
    drain(conn)
    assert said in error(db, ids(db, "g.parent")[-1], "step")
    assert status(db, root) == ["dead"]
    assert db.statuses() == {"dead": depth + 1}


def test_a_refusal_names_the_child_among_many(db, conn):
    specs = [spec("g.nothing", ordering_key=f"k{number}") for number in range(11)]
    parent = gather(conn, *specs, ordering_key="k6")
    drain(conn)
    assert "jobs[6] (g.nothing) would never start" in error(db, parent, "step")
    assert ids(db, "g.nothing") == []


def test_a_child_after_its_parent_is_refused(db, conn):
    parent = enqueue(conn, "g.behind").id
    drain(conn)
    assert "jobs[1] (g.nothing) would never start: its `after`" in error(db, parent, "step")
    assert ids(db, "g.nothing") == []


def test_a_job_that_waits_behind_the_parent_cannot_be_gathered_by_its_key(db, conn):
    parent = gather(conn, spec("g.nothing", unique_key="u"), ordering_key="k")
    other = enqueue(conn, "g.nothing", unique_key="u", ordering_key="k").id
    drain(conn)
    assert f"has the unique_key of job {other}, which waits for this job" in error(db, parent, "step")
    assert status(db, other) == ["done"]


def test_keys_that_hold_nothing_up_are_accepted(conn):
    limit = {"concurrency_key": "c", "concurrency_limit": 1}
    parent = gather(conn, *[spec("g.brief", ordering_key="other", **limit)] * 2, ordering_key="k", **limit)
    drain(conn)
    assert result(conn, parent) == ["42", "42"]


@pytest.mark.parametrize(
    ("child", "said"),
    [
        (spec("g.opaque"), "the results of 'g.opaque' cannot be stored"),
        (spec("g.brief", headers={"h": "x" * (MAX_HEADERS_BYTES - 10)}), "leave no room"),
        (spec("g.brief", after=[10**15]), "no job has the id"),
    ],
    ids=["type", "headers", "after"],
)
def test_an_invalid_gather_is_refused_before_any_child_is_enqueued(db, conn, child, said):
    parent = gather(conn, spec("g.nothing"), child)
    drain(conn)
    assert said in error(db, parent, "step")
    assert db.statuses() == {"dead": 1}

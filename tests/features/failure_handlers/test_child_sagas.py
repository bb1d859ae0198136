"""A failed saga reverses its successful child sagas with their own compensations, at any depth."""

import inspect
import re
import shlex
from contextlib import suppress
from unittest import mock

import pytest

from supervisor import (
    AsyncJob,
    Cancel,
    ChildJob,
    Job,
    NewJob,
    Reject,
    SyncJob,
    answer_step,
    cancel_jobs,
    compensate_jobs,
    delete_jobs,
    enqueue,
    handler,
    on_worker_start,
    retry_jobs,
    signal,
    workflow,
)
from supervisor.core.control.job_commands import CancelJobs, CompensateJobs, RetryJobs
from supervisor.core.model import child_sagas, hooks
from supervisor.errors import JobsFailed
from supervisor.testing import drain, survives
from tests.dashboard.conftest import dashboard  # noqa: F401
from tests.features.failure_handlers.previews import effects
from tests.support.checked_application import shop  # noqa: F401
from tests.support.cli import cli  # noqa: F401
from tests.support.encryption_keys import encrypt
from tests.support.registry import own_registry  # noqa: F401

# ruff: noqa: F811 - the fixtures


class Agency:
    """Runs plans. A text is a step, and a tuple is a gather: its name, the kind of its jobs, and a plan for each."""

    def __init__(self, db, **options):
        self.db, self.conn = db, db.connect()
        self.booked, self.released, self.keys, self.down, self.is_changed = [], [], set(), set(), False

        def book(job: Job, what: str) -> str:
            if what in self.down:
                raise Reject("full")
            self.booked.append(what)
            self.keys.add(job.step_key())
            return what

        def release(booking: str, plan: list) -> None:
            if f"release {booking}" in self.down:
                raise Cancel("closed")
            assert booking in plan
            self.released.append(booking)

        async def keep(*, plan: list) -> None: ...

        def call(job, part):
            if part == "wait":
                return job.wait_for("go")
            if isinstance(part, str):
                return job.step("book", book, job, part)
            name, kind, *plans = part
            return job.gather(name, [NewJob(kind, {"plan": plan}) for plan in plans])

        def plain(job: SyncJob, plan: list) -> None:
            if self.is_changed:
                job.step("new", int)
            for part in plan:
                call(job, part)

        async def awaited(job: AsyncJob, plan: list) -> None:
            for part in plan:
                await call(job, part)

        compensate = {"book": release, "kept": keep}
        workflow("sync", compensate=compensate, **options)(plain)
        workflow("async", compensate=compensate, **options)(awaited)
        workflow("billing")(plain)

    def start(self, *plan, kind="sync"):
        self.id = enqueue(self.conn, kind, {"plan": [*plan]}).id
        return drain(self.conn)

    def cancel(self, command=cancel_jobs):
        command(self.conn, self.id)
        return drain(self.conn)[-1]

    def begin_before_the_upgrade(self):
        self.db.execute("update supervisor.past_release set until = now()")


TRIP = ("card", ("legs", "async", ["flight", ("seats", "sync", ["seat"]), "meal"], ["hotel"]), "mail", "wait")
REVERSED = ["mail", "meal", "seat", "flight", "hotel", "card"]


@pytest.mark.parametrize("way", ["sync", "async", "deleted", "encrypted"])
def test_child_sagas_are_reversed_in_order_although_the_history_has_nothing(db, way, monkeypatch):
    if way == "encrypted":
        encrypt(monkeypatch)
    agency = Agency(db, keep_payload=False)
    agency.start(*TRIP, kind="async" if way == "async" else "sync")
    db.execute("delete from supervisor.history")
    assert agency.cancel(delete_jobs if way == "deleted" else cancel_jobs).status == "done"
    assert agency.released == REVERSED


@pytest.mark.parametrize("with_parent", [True, False])
def test_a_deleted_child_saga_is_reversed_with_its_workflow_or_else_is_in_doubt(db, with_parent):
    agency = Agency(db, keep_payload=False)
    agency.start("card", ("legs", "async", ["flight"]), "wait")
    delete_jobs(agency.conn, [db.value("select id from supervisor.history"), *[agency.id] * with_parent])
    expected = (None, ["flight", "card"]) if with_parent else ("in_doubt", ["card"])
    assert (agency.cancel().reason, agency.released) == expected
    assert db.value("select count(*) from supervisor.job_after") == 0


def test_a_child_saga_is_reversed_if_its_sibling_fails_and_a_retry_books_both_again(db):
    agency = Agency(db)
    agency.down = {"hotel"}
    agency.start("card", ("legs", "sync", ["flight"], ["taxi", "hotel"]))
    assert agency.released == ["taxi", "flight", "card"]
    assert ("legs", "new_children") in effects(db, RetryJobs(), [agency.id])

    agency.down = set()
    retry_jobs(agency.conn, agency.id)
    assert drain(agency.conn)[-1].status == "done"
    assert agency.booked[3:] == ["card", "flight", "taxi", "hotel"]
    assert len(agency.keys) == 7
    assert db.value("select count(*) from supervisor.job_after") == 0


@pytest.mark.parametrize(
    ("kind", "gather", "released"),
    [
        ("billing", ("legs", "sync", ["flight"]), []),
        ("sync", ("kept", "sync", ["flight"]), ["card"]),
        ("sync", ("legs", "billing", [("legs", "sync", ["flight"])]), ["card"]),
        ("sync", ("legs", "sync", [("kept", "sync", ["flight"])]), ["card"]),
    ],
)
def test_a_workflow_without_compensations_or_a_gather_with_its_own_leaves_the_child_alone(db, kind, gather, released):
    agency = Agency(db)
    agency.start("card", gather, "wait", kind=kind)
    cancel_jobs(agency.conn, agency.id)
    assert {ran.status for ran in drain(agency.conn)} <= {"done"}
    assert agency.released == released


def test_a_retry_keeps_child_sagas_that_had_nothing_to_reverse(db):
    agency = Agency(db)
    agency.start(("legs", "sync", [("legs", "billing", ["flight"])]), "card", "wait")
    agency.cancel()
    retry_jobs(agency.conn, agency.id)
    drain(agency.conn)
    assert agency.booked == ["flight", "card", "card"]


def test_the_compensation_of_a_step_is_not_that_of_a_gather_with_its_name(db):
    agency = Agency(db)
    agency.start("card", ("book", "sync", ["flight"]), "wait")
    agency.cancel()
    assert agency.released == ["flight", "card"]


def test_a_failed_compensation_resumes_and_its_preview_names_what_is_left(db):
    agency = Agency(db)
    agency.start(("legs", "async", ["flight"], ["hotel"]), "wait")
    assert effects(db, CancelJobs(), [agency.id]) == {("book", "compensated"): 2}
    agency.down = {"release flight"}
    compensation = agency.cancel()
    assert (compensation.status, agency.released) == ("dead", ["hotel"])
    assert effects(db, RetryJobs(), [compensation.id]) == {("book", "compensated"): 1}
    assert effects(db, RetryJobs(), [agency.id]) == {("legs", "compensated_and_repeated"): 1}
    agency.down = set()
    retry_jobs(agency.conn, compensation.id)
    drain(agency.conn)
    assert agency.released == ["hotel", "flight"]


def test_the_preview_for_one_child_names_the_siblings_that_may_succeed_first(db):
    agency = Agency(db)
    agency.start(("legs", "async", ["flight"], ["hotel", "wait"], ["wait"]))
    last = db.value("select max(id) from supervisor.job")
    assert effects(db, CancelJobs(), [last]) == {("book", "parent_compensated"): 2}


def test_a_failed_sibling_is_not_retried_while_the_others_are_being_reversed(db):
    agency = Agency(db)
    agency.down = {"hotel", "release flight"}
    agency.start(("legs", "async", ["flight"], ["hotel"]))
    hotel = db.value("select id from supervisor.dead_letter where reason = 'rejected'")
    assert retry_jobs(agency.conn, [agency.id, hotel]).retried == 1


def test_a_child_that_succeeds_while_the_compensation_is_held_is_reversed_after_the_decision(db):
    agency = Agency(db)
    agency.start("card", ("legs", "async", ["flight", "wait"]))
    agency.is_changed = True
    signal(agency.conn, "go")
    assert drain(agency.conn)[-1].reason == "step"
    assert (effects(db, CompensateJobs(), [agency.id]), agency.released) == ({("book", "compensated"): 1}, [])
    agency.cancel(compensate_jobs)
    assert agency.released == ["flight", "card"]


def answer(agency, compensation, value):
    [command] = re.findall(r"supervisor jobs answer (.*) --value false", compensation.error)[:1]
    job_id, step = shlex.split(command)
    answer_step(agency.conn, int(job_id), step, value)
    return drain(agency.conn)[-1]


@pytest.mark.parametrize("source", ["link", "history", "encrypted history"])
@pytest.mark.parametrize("reverse", [True, False])
def test_the_children_of_an_earlier_workflow_are_reversed_only_after_an_answer(db, source, reverse, monkeypatch):
    if source == "encrypted history":
        encrypt(monkeypatch)
    agency = Agency(db)
    agency.start(*TRIP)
    agency.begin_before_the_upgrade()
    if source != "link":
        db.execute("update supervisor.job_after set member = null")
    assert effects(db, CancelJobs(), [agency.id])[None, "saga_in_doubt"]
    compensation = agency.cancel()
    assert (compensation.reason, agency.released) == ("in_doubt", ["mail", "card"])

    assert answer(agency, compensation, reverse).status == "done"
    assert agency.released[2:] == (["meal", "seat", "flight", "hotel"] if reverse else [])
    assert (("legs", "new_children") in effects(db, RetryJobs(dependent="keep"), [agency.id])) == reverse


@pytest.mark.parametrize(("kind", "status"), [("async", "dead"), ("billing", "done")])
def test_a_saga_whose_steps_an_earlier_release_has_not_kept_is_left_to_a_person(db, kind, status):
    agency = Agency(db)
    agency.start("card", ("legs", kind, ["flight"]), "wait")
    agency.begin_before_the_upgrade()
    db.execute("update supervisor.job_after set member = null; delete from supervisor.history")
    compensation = agency.cancel()
    assert compensation.status == status
    if status == "dead":
        assert "First reverse these by hand" in compensation.error
        assert answer(agency, compensation, True).status == "done"
    assert agency.released == ["card"]


def test_jobs_show_and_the_dashboard_say_what_becomes_of_a_child_saga(db, cli, dashboard):
    agency, page = Agency(db), dashboard()
    agency.start(("legs", "async", ["flight"]), "wait")
    child = db.value("select id from supervisor.history")

    def check(words):
        for id_ in (agency.id, child):
            for text in (cli("jobs", "show", str(id_), COLUMNS="300").out, page.get(f"/jobs/{id_}").text):
                assert f"child saga {child} (async) has succeeded, and {words}" in text

    agency.down = {"release flight"}
    compensation = agency.cancel().id
    check(f"job {compensation} has yet to reverse it")
    agency.down = set()
    retry_jobs(agency.conn, compensation)
    drain(agency.conn)
    check(f"job {compensation} has then reversed it")


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_a_saga_that_the_worker_has_not_imported_is_reversed_by_its_own_job(db, is_encrypted, monkeypatch):
    if is_encrypted:
        encrypt(monkeypatch)
    agency = Agency(db)
    agency.start(*TRIP)
    monkeypatch.setattr(child_sagas, "_is_imported", lambda kind: kind != "async")
    cancel_jobs(agency.conn, agency.id)
    kinds = [ran.kind for ran in drain(agency.conn) if ran.status == "done"]
    assert kinds == ["async.compensate", "async.compensate", "sync.compensate"]
    assert agency.released == REVERSED


def test_a_child_saga_gets_all_that_its_own_compensation_job_would_supply(db, monkeypatch):
    conn, calls = db.connect(), []
    monkeypatch.setattr(hooks.hooks(), "life", [])

    @on_worker_start
    def client() -> str:
        return "client"

    def flaky() -> str:
        raise ConnectionError

    @handler("seat")
    def seat(row: int) -> str:
        if row == 13:
            raise Cancel("broken")
        return f"seat {row}"

    def release(job: Job, booking: str | None, item: str, page: int, api: str = client.provided) -> None:
        calls.append((booking, item, page, api))

    async def free(booking: str | None, child: ChildJob, api: str = client.provided) -> None:
        calls.append((booking, child.payload["row"], api))

    @workflow("leg", compensate={"hold": release, "seats": free})
    def leg(job: SyncJob, page: int) -> None:
        if page == 1:
            job.restart(page=2)
        job.step("hold", str, "held", item="a")
        with suppress(ConnectionError):
            job.step("hold", flaky, item="b")
        with suppress(JobsFailed):
            job.gather("seats", [seat.new_job(1), seat.new_job(13)])

    @workflow("trip", compensate={})
    def trip(job: SyncJob) -> None:
        job.gather("legs", [leg.new_job(1)])
        raise Reject("no")

    trip.enqueue(conn)
    assert drain(conn)[-1].status == "done"
    assert calls == [
        (None, "b", 2, "client"),
        (None, 13, "client"),
        ("seat 1", 1, "client"),
        ("held", "a", 2, "client"),
    ]


class Rooms:
    """Trips that book through a child saga, whose own child saga has a unique key."""

    def __init__(self, db):
        self.conn, self.calls = db.connect(), []

        def note(what: str) -> str:
            self.calls.append(what)
            return what

        def release(what: str) -> None:
            self.calls.append("release")

        @workflow("room", compensate={"hold": release}, unique_key="room", unique_for=3600)
        def room(job: SyncJob) -> None:
            job.step("hold", note, "hold")

        @workflow("trip", compensate={})
        def trip(job: SyncJob, depth: int) -> None:
            job.gather("stay", [trip.new_job(depth - 1) if depth > 1 else room.new_job()])
            if "supervisor-parent-job" not in job.headers:
                job.wait_for("never")

        self.trip = trip

    def start(self, depth):
        job_id = self.trip.enqueue(self.conn, depth).id
        drain(self.conn)
        return job_id


def test_a_reversed_descendant_gives_up_its_unique_key(db):
    rooms = Rooms(db)
    trip = rooms.start(3)
    cancel_jobs(rooms.conn, trip)
    retry_jobs(rooms.conn, trip)
    drain(rooms.conn)
    assert rooms.calls == ["hold", "release", "hold"]


@pytest.mark.parametrize(("cancelled", "reason"), [(0, "in_doubt"), (1, None)])
def test_a_saga_that_two_workflows_share_is_not_reversed_under_the_other(db, cancelled, reason):
    rooms = Rooms(db)
    cancel_jobs(rooms.conn, [rooms.start(1), rooms.start(1)][cancelled])
    assert (drain(rooms.conn)[-1].reason, rooms.calls) == (reason, ["hold"])


def test_the_reversal_survives_a_crash_at_every_point(db):
    agency = Agency(db)
    agency.down = {"late"}
    plan = ["card", ["legs", "async", ["flight"]], "late"]
    conn = db.connect(autocommit=False)
    survives(conn, NewJob("sync", {"plan": plan}), reset=agency.released.clear, state=lambda: set(agency.released))
    assert set(agency.released) == {"flight", "card"}


def test_nested_sagas_are_reversed_without_recursion(db):
    released = []

    def release(*, level: int) -> None:
        released.append(level)

    @workflow("nested", compensate={"book": release})
    def nested(job: SyncJob, level: int) -> None:
        job.step("book", int)
        if level < 5:
            job.gather("below", [nested.new_job(level + 1)])
        if level == 0:
            raise Reject("full")

    class Watched(child_sagas.ChildSagas):
        def reverse(self, sagas, finish):
            frames.append(len(inspect.stack(0)))
            return super().reverse(sagas, finish)

    frames, conn = [], db.connect()
    nested.enqueue(conn, 0)
    with mock.patch("supervisor.core.model.rollback.ChildSagas", Watched):
        assert drain(conn)[-1].status == "done"
    assert released == [5, 4, 3, 2, 1, 0]
    assert len(frames) == 5
    assert len(set(frames[1:])) == 1

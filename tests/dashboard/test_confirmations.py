"""A confirmed command reaches the jobs that its question named, with the consequences that it listed."""

import json
import random
import sys
import threading
from itertools import takewhile

import pytest
import typer

from supervisor import NewEvent, SyncJob, get_job, handler, signal, workflow
from supervisor.core.control.bindings import Binding, Fact
from supervisor.core.control.job_commands import CancelJobs
from supervisor.core.control.selection import CONDITIONS
from supervisor.testing import drain
from supervisor.tools.cli import inbox, outbox
from supervisor.tools.cli.bulk_command import build_bulk_command
from tests.dashboard.parked_events import park, parked
from tests.support.dashboard_forms import form, forms, operator_of, words
from tests.support.gates import bring_notes
from tests.support.jobs import dead, enqueue
from tests.support.orders import CHARGE, approve, cancelled, copy_order, place_orders, reverse, send, wake
from tests.support.queue import Holder
from tests.support.registry import own_registry  # noqa: F401
from tests.support.sizes import FULL

WAITING = "/jobs/all?order=cancel&status=waiting"


@pytest.fixture
def operator(dashboard):
    return operator_of(dashboard())


@pytest.mark.parametrize("way", ["ticked", "all matches"])
def test_a_changed_workflow_is_left_alone_and_listed_and_can_be_cancelled_anyway(way, db, operator):
    ids = [*place_orders(db, 3), *enqueue(db, "k", delay=3600)]
    if way == "ticked":
        question = operator.press(operator.open("/jobs?status=queued"), "Cancel", id=ids)
    else:
        question = operator.open("/jobs/all?order=cancel&status=queued")
    approve(db, ids[1])

    answer = operator.press(question, "Cancel 4 jobs")

    assert cancelled(db) == [ids[0], *ids[2:]]
    for text in ("1 job has changed, and was left alone", "3 jobs cancelled", f"Job {ids[1]} :", CHARGE):
        assert text in words(answer)
    assert CHARGE in words(operator.press(question, "Cancel 4 jobs")), "a double click gets the same list"
    done = operator.send(form(answer, f"Cancel job {ids[1]} anyway"))
    assert (done.headers["location"], cancelled(db)) == ("/jobs?status=queued", ids)


def test_another_workflow_does_not_take_the_place_of_the_one_that_was_named(db, operator):
    named, other = place_orders(db, 2)
    wake(db, other)
    question = operator.open(WAITING)
    assert f"(job {named})" in words(question)
    approve(db, named)
    send(db, "delivered", named)

    answer = operator.press(question, "Cancel 1 job")

    assert (cancelled(db), db.statuses()) == ([], {"done": 1, "queued": 1})
    assert f"Job {other} : it was not among the jobs that you confirmed Job {named} : it has finished" in words(answer)
    assert [one.label for one in forms(answer, "Cancel")] == [f"Cancel job {other} anyway"]


@pytest.mark.parametrize("stage", ["signalled", "due", "running"])
def test_an_approved_workflow_is_left_alone_before_its_next_step_is_recorded(stage, db, operator):
    [job_id] = place_orders(db)
    question = operator.press(operator.open(f"/jobs/{job_id}"), "Cancel")
    if stage == "signalled":
        signal(db.connect(), f"approved {job_id}")
    else:
        wake(db, job_id)
    if stage == "running":
        assert Holder(db).claim().jobs

    assert "it has advanced" in words(operator.press(question, f"Cancel job {job_id}"))
    assert db.value("select cancel_at from supervisor.jobs") is None


def test_a_workflow_is_left_alone_if_its_child_has_advanced(db, operator):
    @workflow("child", compensate={"charge": reverse})
    def child(job: SyncJob) -> None:
        for turn in range(2):
            job.step("charge", str)
            job.wait_for(f"{job.id} {turn}")

    @workflow("parent")
    def parent(job: SyncJob) -> None:
        job.gather("children", [child.new_job()])

    conn = db.connect()
    ids = [parent.enqueue(conn).id for _ in range(3)]
    drain(conn)
    question = operator.open("/jobs/all?order=cancel&kind=parent")
    [child_id] = db.value("select jobs from supervisor.step where job_id = %s", [ids[1]])
    signal(conn, f"{child_id} 0")
    drain(conn)

    answer = operator.press(question, "Cancel 3 jobs")

    assert f"Job {ids[1]} : related job {child_id}: {CHARGE}" in words(answer), "the second use of one step counts"
    assert [job_id for job_id in ids if job_id not in cancelled(db)] == [ids[1]]


def test_a_retry_of_a_failure_counts_the_compensated_workflows_that_it_leaves_out(db, operator):
    @handler("label", max_attempts=1)
    def label() -> None:
        raise ValueError("no printer")

    @workflow("parcel", compensate={"charge": reverse})
    def parcel(job: SyncJob) -> None:
        job.step("charge", str)
        job.gather("labels", [label.new_job()])

    conn = db.connect()
    saga, alone = parcel.enqueue(conn).id, label.enqueue(conn).id
    drain(conn)
    failure = db.value("select failure from supervisor.failed_job where job_id = %s", [alone])
    notice = "1 workflow is left out: compensated after a child job failed."
    assert notice in words(operator.open(f"/jobs/all?order=retry&failure={failure}"))
    assert notice not in words(operator.open(f"/jobs/all?order=retry&failure={failure}&kind=parcel"))
    question = operator.press(operator.open("/failures"), "Retry all…")
    assert notice in words(question)

    answer = words(operator.press(question, "Retry 2 jobs"))

    assert ("1 job requeued" in answer, notice in answer, get_job(conn, saga).status) == (True, True, "dead")


def test_ordinary_jobs_are_bound_by_the_filter_and_the_highest_id(db, operator):
    first, moved = enqueue(db, "k", queue="mail") + enqueue(db, "k")
    question = operator.open("/jobs/all?order=cancel&queue=mail")
    db.execute("update supervisor.job set queue = 'mail'")
    enqueue(db, "k", queue="mail")
    assert "2 jobs cancelled" in words(operator.press(question, "Cancel 1 job"))
    assert cancelled(db) == [first, moved]


def test_ticked_jobs_that_have_changed_are_left_out_at_each_step(db, operator):
    ids = [dead(db, "k")[0] for _ in range(3)]
    page = operator.open("/jobs?status=dead")
    db.execute("update supervisor.dead_letter set priority = 7 where id = %s", [ids[0]])
    question = operator.press(page, "Delete…", id=ids)
    assert f"Jobs {ids[1]} , {ids[2]} ." in words(question)
    assert f"The priority of job {ids[0]} was 0, and is now 7." in words(question)
    db.execute("update supervisor.dead_letter set priority = 7 where id = %s", [ids[1]])

    assert "1 job deleted" in words(operator.press(question, "Delete 2 jobs"))
    assert db.rows("select id from supervisor.jobs order by id") == [(ids[0],), (ids[1],)]


def test_the_parts_of_a_long_command_keep_its_binding(db, operator):
    [changed] = place_orders(db)
    [slow] = enqueue(db, "k", queue="default", delay=3600)
    enqueue(db, "k", queue="other", count=1000, delay=3600)
    [also_changed] = place_orders(db)
    db.execute(f"alter table supervisor.dead_letter add check (id <> {slow} or pg_sleep(1)::text = '')")
    question = operator.open("/jobs/all?order=cancel&queue=default")
    send(db, "approved", changed, also_changed)

    answer = operator.press(question, "Cancel 3 jobs")
    while forms(answer, "Continue"):
        answer = operator.press(answer, "Continue")

    assert ("2 jobs have changed" in words(answer), cancelled(db)) == (True, [slow])


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_a_bulk_cancellation_takes_only_the_counted_unchanged_workflows_of_a_busy_queue(db, dashboard, report):
    page = dashboard()
    page.client.timeout = 300  # one request cancels all jobs that match the status `waiting`
    operator = operator_of(page)
    count = 5_000 if FULL else 30
    ids = place_orders(db)
    ids += copy_order(db, ids[0], count + count // 10 - 1)
    random.Random(1).shuffle(ids)
    counted, entering = ids[:count], ids[count:]
    advanced, racing, quiet = counted[: count // 10], counted[count // 10 : count // 5], counted[count // 5 :]
    wake(db, *entering)
    db.execute("select supervisor.pause_kind('order.compensate')")
    question = operator.open(WAITING)
    send(db, "approved", *advanced)
    newer = place_orders(db, 2)

    def approve_one_by_one():
        for job_id in takewhile(lambda _: not is_answered.is_set(), racing):
            approve(db, job_id)

    colleague, is_answered = threading.Thread(target=approve_one_by_one), threading.Event()
    colleague.start()
    answer = operator.press(question, f"Cancel {count:,} jobs")
    is_answered.set()
    colleague.join()
    bring_notes(db)  # a job that was locked when its signal came is woken later
    drain(db.connect())

    ended = set(cancelled(db))
    assert set(quiet) <= ended <= {*quiet, *racing}
    charged = " union ".join(
        f"select job_id from supervisor.{one} where name = 'charge'" for one in ("step", "past_step")
    )
    assert {row[0] for row in db.rows(charged)} == {*ids} - ended
    assert f"{len(ended):,} jobs cancelled" in words(answer)
    assert f"{len(ids) - len(ended):,} jobs have changed" in words(answer)
    assert ended.isdisjoint(newer)
    report(f"{len(ended):,} of {count:,} cancelled, {len(set(racing) - ended)} of {len(racing)} approved meanwhile")


def test_a_binding_that_is_too_long_for_a_form_binds_the_older_jobs():
    facts = frozenset(Fact(job_id, "compensated", random.Random(job_id).randbytes(40).hex()) for job_id in range(5_000))
    binding = Binding.decode(Binding(facts, frozenset({"k"}), True).encode())
    assert (binding.is_complete, binding.kinds) == (False, None)
    assert binding.facts == {fact for fact in facts if fact.job < 1_250}


def test_a_damaged_binding_is_refused(db, operator):
    place_orders(db)
    filled = form(operator.open(WAITING), "Cancel 1 job")
    for fields in ({"bound": filled["bound"][:20]}, {"bound": "é"}, {"left_alone": "[1]"}):
        assert operator.send(filled.filled(**fields)).status_code == 400
    assert cancelled(db) == []


def test_a_refused_removal_of_a_limit_offers_no_field_for_that_limit(db, operator):
    enqueue(db, "k")
    operator.press(operator.open("/queues"), "Set", rate="10/s", max_running="3")
    page = operator.open("/queues")
    operator.press(page, "Set", rate="20/s")
    for button, visible in (("No rate limit", {"max_running"}), ("No limit", {"rate"})):
        assert form(operator.press(page, button), "Send again").visible == visible


@pytest.fixture
def terminal(db, monkeypatch):
    """Answers the command line's questions with these functions, and returns the questions."""
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", db.conninfo)
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)

    def answering(*answers):
        asked, replies = [], iter(answers)
        monkeypatch.setattr(typer, "confirm", lambda text, **_: asked.append(text) or next(replies)())
        return asked

    return answering


def cancel_waiting(**options):
    build_bulk_command(CancelJobs)(
        **dict.fromkeys(CONDITIONS) | {"ids": None, "unique_key": None, "status": ["waiting"]} | options
    )


@pytest.mark.parametrize("anyway", [False, True])
def test_the_command_line_leaves_a_workflow_alone_that_advances_during_its_question(anyway, db, terminal, capsys):
    ids = place_orders(db, 2)
    asked = terminal(lambda: approve(db, ids[1]), lambda: anyway)

    if anyway:
        cancel_waiting()
    else:
        with pytest.raises(typer.Exit):
            cancel_waiting()

    assert cancelled(db) == (ids if anyway else ids[:1])
    assert asked[1] == f"cancel 1 job (ids {ids[1]}) anyway, whatever has happened by then?"
    assert CHARGE in " ".join(capsys.readouterr().err.split())


def test_the_option_yes_binds_nothing(db, terminal, monkeypatch, capsys):
    ids = place_orders(db, 2)
    terminal()
    monkeypatch.setattr("supervisor.tools.cli.matching_jobs._print_skipped", lambda *_: approve(db, ids[1]))
    cancel_waiting(yes=True, as_json=True)
    assert (json.loads(capsys.readouterr().out)["cancelled"], cancelled(db)) == (2, ids)


def test_the_command_line_drops_the_events_that_it_has_named(db, terminal):
    [named], later = park(db, NewEvent("t")), []
    asked = terminal(lambda: later.extend(park(db, NewEvent("t"))))
    outbox.drop(database_url=db.conninfo, schema=None, every=True)
    assert asked == [f"drop 1 parked event (ids {named})?"]
    assert named not in parked(db) != []


@pytest.mark.parametrize("named", [0, 1])
def test_the_command_line_replays_the_received_events_that_it_has_counted(named, db, terminal, monkeypatch, capsys):
    def park_received(event_id):
        db.execute(
            """insert into supervisor.inbox_parked (consumer, topic, event_id, reason, body)
               values ('shop', 'paid', %s, 'no kind', '{}')""",
            [event_id],
        )

    monkeypatch.setenv("SUPERVISOR_CONSUME", "paid=k")
    monkeypatch.setenv("SUPERVISOR_CONSUMER", "shop")
    if named:
        park_received("named")
    terminal(lambda: park_received("later"))
    inbox.replay(database_url=db.conninfo, schema=None, every=True, as_json=True)
    assert json.loads(capsys.readouterr().out)["replayed"] == named
    assert db.rows("select event_id from supervisor.inbox_parked") == [("later",)]

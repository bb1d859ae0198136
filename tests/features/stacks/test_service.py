"""Where a running job is, and where one was that had to stop."""

import json
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psycopg
import pytest

from supervisor import cancel_jobs, job_stack
from supervisor import enqueue as enqueue_job
from supervisor.errors import CannotWait
from tests.features.stacks.hangs import HANDLERS, LINES, SOURCE, Hangs
from tests.support.cli import Cli
from tests.support.database import Database
from tests.support.jobs import job
from tests.support.queue import pruning
from tests.support.service import Service
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

Start = Callable[..., Service]

SECRET = "a value that no stack shows"


@pytest.fixture
def hangs(db: Database, tmp_path: Path) -> Hangs:
    return Hangs(db, tmp_path)


def test_each_job_of_a_worker_is_shown_at_its_own_line(
    db: Database, service: Start, hangs: Hangs, tmp_path: Path
) -> None:
    one = service(handlers=HANDLERS, processes=1, concurrency=20)
    cases = [
        ("plain", "socket"), ("plain", "lock"), ("async", "await"), ("tasks", "await"), ("to_thread", "socket"),
        ("executor", "lock"), ("pool", "socket"), ("thread", "lock"), ("step", "await"), ("step", "socket"),
        ("plain_step", "lock"), ("branch", "await"),
    ]  # fmt: skip
    places = {hangs.add(kind, place): place for kind, place in cases}
    for job_id, place in places.items():
        found = hangs.is_at(job_id, place)
        assert (found.stacks[0].of, found.stacks[0].frames[0].file) == ("handler", str(SOURCE)), found
        assert {stack.count for stack in found.stacks} == {1}, found

    blocking = hangs.add("async", "socket", {"secret": SECRET})
    for job_id, place in (places | {blocking: "socket"}).items():
        hangs.is_at(job_id, place)

    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)
    text, data = (cli("jobs", "stack", str(blocking), *more).out for more in ((), ("--json",)))
    assert f'File "{SOURCE}", line {LINES["socket"]}, in in_socket\n    one.recv(1)' in text
    assert json.loads(data)["stacks"][0]["frames"][-1]["line"] == LINES["socket"]
    assert SECRET not in text + data
    assert not one.events("job.stack_unread")
    assert not one.events("worker.exited")
    one.kill()


@pytest.mark.parametrize(("kind", "place"), [("plain", "c"), ("async", "computation"), ("to_thread", "c")])
def test_c_code_that_holds_the_gil_is_distinguished_from_jobs_of_the_same_kind(
    service: Start, hangs: Hangs, kind: str, place: str
) -> None:
    one = service(handlers=HANDLERS, processes=1, concurrency=5)
    in_lock, in_await = hangs.add("plain", "lock"), hangs.add("async", "await")
    holder = hangs.add(kind, place)
    found = hangs.is_at(holder, place)
    assert "C code is holding the worker's GIL" in (found.note or "")
    assert found.stacks[-1].of == ("unknown" if kind == "to_thread" else "handler")
    assert {stack.at.file for stack in found.stacks} == {str(SOURCE)}, found
    if kind == "plain":
        hangs.is_at(in_lock, "lock")
    elif kind == "async":
        waiting = hangs.stack(in_await)
        assert not waiting.stacks
        assert f"The event loop is in job {holder}." in (waiting.note or "")
    one.kill()


def test_all_jobs_of_a_batch_show_the_stack_of_their_call(
    db: Database, service: Start, hangs: Hangs, tmp_path: Path
) -> None:
    note = tmp_path / "reached"
    _, second = (enqueue_job(hangs.conn, "hang.batch", {"place": "c", "note": str(note)}).id for _ in range(2))
    one = service(handlers=HANDLERS, processes=1, concurrency=5)
    wait_until(note.exists, 30, "the batch hangs")
    assert hangs.is_at(second, "c").stacks[0].of == "handler"
    one.kill()


def test_a_stack_request_interrupts_no_system_call_and_needs_no_notification(
    db: Database, service: Start, hangs: Hangs
) -> None:
    service(handlers=HANDLERS, processes=1, wake=False, poll_without_listen_s=0.1)
    job_id = hangs.add("a_while", "c")
    hangs.is_at(job_id, "c")
    db.wait_for("select status from supervisor.jobs where id = %s", "done", params=[job_id])
    ended = hangs.stack(job_id)
    assert (ended.status, ended.stacks) == ("done", ())


def test_a_job_that_has_to_stop_keeps_its_last_stack_and_is_grouped_by_it(
    db: Database, service: Start, hangs: Hangs
) -> None:
    service(handlers=HANDLERS, processes=1, concurrency=5, kill_after_s=0.2)
    cases: list[tuple[str, str, dict[str, Any], str]] = [
        ("async", "await", {"timeout": 0.5}, "timeout: still running"),
        ("tasks", "await", {"timeout": 0.5}, "timeout: still running"),
        ("polite", "polite", {"timeout": 0.5}, "timeout: still running"),
        ("step", "await", {"more": {"limit": 0.5}}, "StepTimeout"),
        ("branch", "await", {"finish_within": 1}, "deadline"),
        ("plain", "socket", {"timeout": 0.5}, "timeout: did not stop"),
        ("async", "c", {"timeout": 0.5}, "timeout: did not stop"),
        ("plain_step", "lock", {"more": {"limit": 0.5}}, "timeout: did not stop"),
        ("plain", "computation", {"finish_within": 2}, "deadline"),
    ]
    ids = []
    for kind, place, options, begins in cases:
        ids.append(job_id := hangs.add(kind, place, **options))
        db.wait_for("select status from supervisor.jobs where id = %s", "dead", 30, params=[job_id])
        error = job(db, job_id)["last_error"]
        assert error.startswith(begins), error
        assert f'File "{SOURCE}", line {LINES[place]}, in ' in error, error
    groups = {row[0]: row[1:] for row in db.rows("select job_id, place, failure from supervisor.failed_job")}
    for job_id, (_, place, *_) in zip(ids, cases, strict=True):
        assert place == "polite" or groups[job_id][0] == f"stacks/hanging_handlers.py in_{place}", groups
    assert groups[ids[0]][1] == groups[ids[1]][1] != groups[ids[2]][1]

    forced = hangs.add("plain", "lock")
    cancel_jobs(hangs.conn, forced, force=True, grace=0.2)
    db.wait_for("select status from supervisor.jobs where id = %s", "cancelled", params=[forced])
    assert f"line {LINES['lock']}, in in_lock" in job(db, forced)["last_error"]


def test_an_application_keeps_its_own_handler_for_the_signal(service: Start, hangs: Hangs) -> None:
    one = service(handlers=HANDLERS, processes=1, env={"EXITS_AT_SIGNAL": "1"})
    hangs.is_at(hangs.add("plain", "lock"), "lock")
    found = hangs.stack(hangs.add("async", "c"))
    assert not found.stacks
    assert "handles signal 59" in (found.note or "")
    assert not one.events("worker.exited")
    one.kill()


def test_the_answer_says_why_there_is_no_stack(db: Database, service: Start, hangs: Hangs) -> None:
    one = service(handlers=HANDLERS, processes=1)
    assert job_stack(hangs.conn, 999) is None
    later = enqueue_job(hangs.conn, "hang.plain", {"place": "lock", "note": ""}, in_=3600)
    assert "The job is queued" in (hangs.stack(later.id).note or "")

    job_id = hangs.add("plain", "lock")
    conn = db.connect(autocommit=False)
    found = job_stack(conn, job_id)
    assert found is not None
    assert found.stacks
    assert conn.info.transaction_status == psycopg.pq.TransactionStatus.IDLE
    conn.execute("select 1")
    with pytest.raises(CannotWait, match="in a transaction"):
        job_stack(conn, job_id)
    conn.rollback()

    one.send(signal.SIGSTOP)
    silent = job_stack(hangs.conn, job_id, timeout=0.2)
    assert silent is not None
    assert not silent.stacks
    assert "has not answered" in (silent.note or "")
    one.kill()

    assert db.value("select count(*) from supervisor.stack") > 0
    db.execute("update supervisor.stack set at = at - interval '2 minutes'")
    db.execute(pruning())
    assert db.value("select count(*) from supervisor.stack") == 0

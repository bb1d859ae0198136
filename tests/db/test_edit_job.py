"""An operator corrects a stored job."""

import json
from datetime import UTC, datetime
from typing import Literal
from uuid import UUID

import psycopg
import pytest
from cryptography.fernet import Fernet
from pydantic import BaseModel

from supervisor import Cancel, Job, cancel_jobs, correct_job, enqueue, handler, release_order
from supervisor.core.control.story import tell
from supervisor.core.db.queries.operator import show_job
from supervisor.core.runtime import encryption
from supervisor.errors import CannotDecrypt, InvalidJob
from supervisor.testing import drain
from tests.db.shared import shares_db
from tests.support.declarations import declare
from tests.support.key_templates import stored_as  # noqa: F401
from tests.support.queue import Holder

pytestmark = shares_db
both_ways = pytest.mark.usefixtures("stored_as")


@pytest.fixture
def mail(db):
    @handler("correct.mail", unique_key="m:{to}", fair_key="f:{to}", tags=["to:{to}", "mail"])
    def mail(job: Job, to: str, copies: int | None = 1, lang: Literal["en", "de"] = "en") -> None:
        job.step("render", lambda: mail.calls.append(f"render {to}"))
        if "@" not in to:
            raise Cancel("no such address")
        mail.calls.append((to, copies))

    mail.calls = []
    declare(db, dict.fromkeys((mail.kind, "elsewhere"), mail.for_service(5)))
    return mail


def columns(db, job, names):
    return db.rows(f"select {names} from supervisor.jobs where id = %s", [job.id])[0]


@both_ways
def test_a_dead_job_resumes_with_new_arguments_and_its_history_names_the_editor(db, mail):
    conn = db.connect()
    job = mail.at(tags=["own"]).enqueue(conn, "ann.example", 2)
    drain(conn)
    assert correct_job(conn, job, {"to": "ann@example"}, queue="fast", retry=True, by="bo") == (
        "queued",
        True,
        True,
        ("render",),
    )
    assert columns(db, job, "unique_key, fair_key, tags, payload ? 'encrypted'") == (
        "m:ann@example", "f:ann@example", ["mail", "own", "to:ann@example"], encryption.keyring() is not None,
    )  # fmt: skip
    assert not correct_job(conn, job, {"to": "ann@example"}, queue="fast").changed
    drain(conn)
    assert mail.calls == ["render ann.example", ("ann@example", 2)]
    story = tell(show_job(conn, db.schema, job.id), datetime.now(UTC))
    assert story.steps[0].text.startswith("enqueued in queue default")
    assert [one.text for one in story.steps if one.what == "corrected"] == [
        f"edited by an operator (bo, as {conn.info.user}): the argument to; the queue from default to fast"
    ]
    with pytest.raises(InvalidJob, match="is done"):
        correct_job(conn, job, priority=1)


@both_ways
def test_an_invalid_edit_changes_nothing_and_the_transaction_stays_usable(db, mail):
    conn = db.connect()
    job, known = enqueue(conn, "elsewhere", {"to": "a"}), mail.enqueue(conn, "b")
    before = columns(db, job, "*")
    with conn.transaction():
        for given, said in (
            ({"arguments": {"too": "x"}}, "no parameter too"),
            ({"arguments": {"copies": 1.5}}, "as integer or null"),
            ({"remove": ["to"]}, "needs to"),
            ({"arguments": {"to": "b"}, "queue": "q"}, "another job holds"),
            ({"priority": 101}, "priority"),
            ({}, "no changes were given"),
        ):
            with pytest.raises(InvalidJob, match=said):
                correct_job(conn, job, **given)
        with pytest.raises(InvalidJob, match="lang"):
            correct_job(conn, known, {"lang": "fr"})
    assert columns(db, job, "*") == before
    with pytest.raises(InvalidJob, match="change its args or kwargs"):
        correct_job(conn, enqueue(conn, "task", {"args": ["a"], "kwargs": {}}), {"to": "b"})
    assert not correct_job(conn, enqueue(conn, "unheard of"), {"any": 1}).checked


def test_a_moved_job_is_found_behind_the_mark_of_its_new_lane_and_not_changed_while_it_runs(db):
    conn, holder = db.connect(), Holder(db)
    job = enqueue(conn, "k", queue="other", priority=5)
    db.execute("update supervisor.job set run_at = run_at - interval '1h'")
    enqueue(conn, "k")
    holder.ack(*holder.claim().jobs)
    db.execute("select supervisor.correct_job(%s, queue => 'default', priority => 0)", [job.id])
    assert holder.claim().ids == [job.id]
    with pytest.raises(InvalidJob, match="is running"):
        correct_job(conn, job, {"a": 1})


def test_a_retry_ends_a_backoff_but_no_planned_delay_and_failures_do_not_push_the_edit_out(db):
    conn, holder = db.connect(), Holder(db)
    job = enqueue(conn, "k", in_=3600)
    correct_job(conn, job, {"a": 1}, retry=True)
    assert holder.claim().ids == []
    db.execute("update supervisor.job set attempts = 1")
    for _ in range(11):
        correct_job(conn, job, {"a": 1}, retry=True)
        [held] = holder.claim().jobs
        holder.settle(held, "failed")
    assert columns(db, job, "errors -> 0 -> 'arguments', jsonb_array_length(errors)") == (["a"], 10)


def test_the_key_of_a_gate_changes_only_while_the_job_does_not_hold_it(db):
    declare(db, {"k": {"ordering_key": "o:{a}", "on_dead": "hold", "arguments": {"a": {}}}})
    conn = db.connect()
    job = enqueue(conn, "k", {"a": 1})
    assert correct_job(conn, job, {"b": 2}).changed
    with pytest.raises(InvalidJob, match="cancel it first"):
        correct_job(conn, job, {"a": 2})
    db.execute("select supervisor.bury_jobs(array[%s], '{dead}', '{cancel}', null, null, null, null)", [job.id])
    with pytest.raises(InvalidJob, match="release_order"):
        correct_job(conn, job, {"a": 2})
    release_order(conn, job)
    correct_job(conn, job, {"a": 2}, retry=True)
    assert columns(db, job, "status, ordering_key") == ("queued", "o:2")


@pytest.mark.parametrize("held", [{"unique_for": 3600}, {"unique_states": ["queued"]}])
def test_a_key_that_is_held_apart_from_the_row_follows_after_a_cancel(db, held):
    declare(db, {"k": {"unique_key": "u:{a}", "arguments": {"a": {}}, **held}})
    conn = db.connect()
    job = enqueue(conn, "k", {"a": 1})
    with pytest.raises(InvalidJob, match="cancel it first"):
        correct_job(conn, job, {"a": 2})
    cancel_jobs(conn, job)
    correct_job(conn, job, {"a": 2}, retry=True)
    assert [enqueue(conn, "k", {"a": a}).created for a in (1, 2)] == [True, False]


@both_ways
def test_encrypted_arguments_need_their_key_and_keep_it(db):
    conn, old, new = db.connect(), Fernet.generate_key().decode(), Fernet.generate_key().decode()
    encryption.use(old)
    job = enqueue(conn, "k", {"a": 1})
    encryption.use(None)
    with pytest.raises(CannotDecrypt):
        correct_job(conn, job, {"a": 2})
    with pytest.raises(psycopg.errors.InvalidParameterValue, match="encrypted"):
        db.execute("select supervisor.correct_job(%s, %s)", [job.id, '{"a": 2}'])
    assert correct_job(conn, job, priority=1).changed
    encryption.use(f"{new},{old}")
    correct_job(conn, job, {"a": 2})
    encryption.use(old)
    assert json.loads(encryption.unseal(*columns(db, job, "payload::text"))) == {"a": 2}


def test_steps_that_have_used_the_old_value_are_named_and_can_be_repeated(db):
    @handler("correct.steps")
    def steps(job: Job, to: str) -> None:
        job.wait_for(job.step("name", str.upper, to))

    conn = db.connect()
    job = steps.enqueue(conn, "a")
    drain(conn)
    assert correct_job(conn, job, {"to": "b"}).kept_steps == ("name", "A")
    with pytest.raises(InvalidJob, match="cancel it first"):
        correct_job(conn, job, {"to": "c"}, from_step="name")
    cancel_jobs(conn, job)
    assert correct_job(conn, job, {"to": "c"}, from_step="name").kept_steps == ()
    drain(conn)
    assert db.rows("select name from supervisor.step where state = 'waiting'") == [("C",)]


class Address(BaseModel):
    city: str


def test_values_are_written_as_an_enqueue_writes_them_and_sql_says_what_it_cannot_check(db):
    @handler("correct.typed", tags=["u:{user}"])
    def typed(user: UUID, count: int, address: Address, data: bytes) -> None: ...

    declare(db, {typed.kind: typed.for_service(5)})
    conn, new = db.connect(), {"user": "AB" * 16, "count": "3", "address": Address(city="Oslo")}
    job = typed.enqueue(conn, UUID(int=1), 1, Address(city="Rome"), b"x")
    for name, value in new.items():
        assert correct_job(conn, job, {name: value}).checked
    assert columns(db, job, "payload, tags") == columns(db, typed.enqueue(conn, **new, data=b"x"), "payload, tags")
    for arguments, checked in (('{"count": 4}', True), ('{"user": 12}', False)):
        assert db.value("select checked from supervisor.correct_job(%s, %s)", [job.id, arguments]) == checked


@both_ways
def test_the_other_keyword_arguments_of_a_task_stay(db):
    conn = db.connect()
    job = enqueue(conn, "task", {"args": [], "kwargs": {"to": "a", "subject": "s", "cc": "c"}})
    correct_job(conn, job, {"kwargs": {"to": "b"}}, remove=["cc"])
    assert json.loads(encryption.unseal(*columns(db, job, "payload::text")))["kwargs"] == {"to": "b", "subject": "s"}

"""Ends that are stored in one call have the same effects as the same ends stored one by one, on generated cases."""

import json
import random
from datetime import UTC, datetime
from typing import Any

import pytest

from supervisor.core.db.arrays import numbers, quoted
from supervisor.core.db.queries.last_statement import send_last_sync
from supervisor.core.db.queries.run_ends import ack_statement
from supervisor.core.db.schema.constants import GATES
from supervisor.core.db.sending import array
from supervisor.core.db.statements import statement
from supervisor.core.model.claims import Ack
from supervisor.core.model.transitions import RUN_ENDS
from supervisor.workflows.queries.steps import StepNote, StoredStep
from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.gates import look
from tests.support.jobs import enqueue_all
from tests.support.queue import Conn, Held, Holder, store_steps_sync
from tests.support.sizes import FULL

pytestmark = shares_db

JOBS = 120
TABLES = ("job", "dead_letter", "history", "failed_job", "gated", "need_job", "job_after", "step")
OPTIONS: tuple[dict[str, Any], ...] = (
    {"max_attempts": 1},
    {"max_crashes": 0},
    {"max_crashes": 1},
    {"fair_key": "a"},
    {"start_within": 86400},
    {"concurrency_key": "c", "concurrency_limit": 1000},
)
CHANGES = (
    "update supervisor.job set cancel_at = now() where id = %s",
    "update supervisor.job set priority = 1000, suspect = true where id = %s",
    "update supervisor.job set unknown_since = now() - interval '2 days' where id = %s",
    "update supervisor.job set last_error = 'KeyError: 1', errors = '[{\"event\": \"unknown\"}]' where id = %s",
    "insert into supervisor.need_job (job_id, need, waits, since, tries, began_at)"
    " values (%s, 'mail', false, now(), 1, now() - interval '2 days')",
    "select supervisor.enqueue('child', after => array[%s::bigint])",
)
ERRORS = (None, "ValueError: order 7 is odd", 'KeyError: "a\\b"\nTraceback:\n  File "/app/shop.py", line 3, in pay')

End = tuple[Held, str, str | None, str | None, float | None]


def running(db: Database, worker: Holder, rng: random.Random) -> list[Held]:
    """Claim jobs of many shapes and pasts."""
    jobs = []
    for number in range(JOBS):
        keys = {"ordering_key": f"o{number}"}, {"rate_key": f"r{number}", "rate_limit": 1, "rate_period": 86400}
        jobs.append({"kind": "k"} | {k: v for one in (*OPTIONS, *keys) if rng.random() < 0.15 for k, v in one.items()})
    enqueue_all(db, jobs)
    for _ in GATES:
        look(worker.conn)
    held = worker.claim(JOBS).jobs
    assert len(held) == JOBS
    db.execute(
        "insert into supervisor.need (name, state, since, stage_at, ok_at)"
        " values ('mail', 'watched', now(), now(), now())"
    )
    step = StoredStep("pay", 1, 1, "step", "done", "7", 0)
    notes = [StepNote(job.id, job.token, step, None, 0.5) for job in held if rng.random() < 0.3]
    assert len(store_steps_sync(worker.conn, db.schema, worker.session, notes)) == len(notes)
    for job in held:
        for change in CHANGES:
            if rng.random() < 0.12:
                db.execute(change, [job.id])
    return held


def ends_of(jobs: list[Held], rng: random.Random) -> list[End]:
    """An end for each job, and some ends that are stale or sent twice."""
    ends: list[End] = []
    for job in jobs + [job._replace(token=job.token - 1) for job in rng.sample(jobs, 5)]:
        event = rng.choice([*RUN_ENDS, "failed", "failed"])
        reason = "mail" if event in ("unavailable", "held") else rng.choice([None, "no_key", "progress"])
        error, delay_s = rng.choice(ERRORS), rng.choice([None, None, 0.0, 90_000.0])
        ends.append((job, event, None, reason, None) if event == "held" else (job, event, error, reason, delay_s))
    ends += rng.sample(ends, 5)
    rng.shuffle(ends)
    return ends


def settle(worker: Holder, ends: list[End]) -> list[tuple[int, str, int | None]]:
    jobs, events, errors, reasons, delays_s = zip(*ends, strict=True)
    given = {
        "session": worker.session,
        "ids": numbers(job.id for job in jobs),
        "claims": numbers(job.token for job in jobs),
        "events": quoted(events),
        "errors": array(errors),
        "reasons": array(reasons),
        "delays_s": numbers(delays_s),
        "bases_s": numbers(1e9 for _ in jobs),
        "caps_s": numbers(5000.0 for _ in jobs),
        "keep": 2,
        "limit_s": 3600.0,
    }
    rows = worker.conn.execute(statement("settle", "supervisor"), given).fetchall()
    return [(job_id, status, None if due_s is None else roughly(due_s)) for job_id, status, due_s in rows]


def roughly(seconds: float) -> int:
    """Long ago, about now, after a backoff, after a given delay, or never."""
    return sum(seconds > limit for limit in (-1000, 1000, 50_000, 1e7))


def without_chance(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: without_chance(one) for key, one in value.items()}
    if isinstance(value, list):
        return [without_chance(one) for one in value]
    if isinstance(value, str) and value[:4].isdigit() and value[4:5] == "-":
        return roughly((datetime.fromisoformat(value) - datetime.now(UTC)).total_seconds())
    return value


def tables(conn: Conn) -> dict[str, list[str]]:
    queries = {name: f"select to_jsonb(t) from supervisor.{name} t" for name in TABLES}
    queries["rate"] = "select to_jsonb(t) - 'id' from supervisor.rate t"
    queries["notes"] = "select distinct jsonb_build_array(gate, key) from supervisor.gate_note"
    return {
        name: sorted(json.dumps(without_chance(row[0])) for row in conn.execute(query.encode()))
        for name, query in queries.items()
    }


@pytest.mark.parametrize("seed", range(40 if FULL else 3))
def test_settling_many_runs_equals_settling_them_one_by_one(db: Database, seed: int) -> None:
    rng, worker = random.Random(seed), Holder(db)
    ends = ends_of(running(db, worker, rng), rng)
    with worker.conn.transaction(force_rollback=True):
        answers, effects = settle(worker, ends), tables(worker.conn)
    assert len(answers) == JOBS
    assert {status for _, status, _ in answers} == {"queued", "done", "dead", "cancelled"}

    one_by_one = [answer for end in ends for answer in settle(worker, [end])]

    assert sorted(answers) == sorted(one_by_one)
    assert effects == tables(worker.conn)
    assert db.rows("select job_id from supervisor.step except select job_id from supervisor.gated") == []


@pytest.mark.parametrize("keep", [0, 1, 2])
def test_a_job_that_its_transaction_ends_is_done_as_by_any_acknowledgement(db: Database, keep: int) -> None:
    worker = Holder(db)
    jobs = running(db, worker, random.Random(keep))
    with worker.conn.transaction(force_rollback=True):
        assert worker.ack(*jobs, keep=keep).acked == JOBS
        effects = tables(worker.conn)
    listener = db.connect()
    listener.execute("listen caller")
    listener.execute("select supervisor.await_results('caller', array[%s::bigint], 60)", [jobs[0].id])

    for job in jobs:
        last = ack_statement(worker.session, [(Ack(job.id, job.token, 0.001, job.tid), None, None)], keep)
        assert send_last_sync(worker.conn, db.schema, last)

    assert tables(worker.conn) == effects
    assert [one.payload for one in listener.notifies(timeout=30, stop_after=1)] == [str(jobs[0].id)]

"""The shipped handlers, run by the real service."""

import contextlib
import json
import os
import random
import signal
from collections.abc import Callable
from datetime import UTC, date, datetime
from decimal import Decimal
from functools import partial
from http.server import BaseHTTPRequestHandler

import pytest

from handlers.agent import TOOLS, ask
from handlers.report import build
from supervisor import NewJob, enqueue_many, result_of
from supervisor import signal as send_signal
from supervisor.core.runtime import exit_codes
from supervisor.testing import survives
from tests.support.database import Database
from tests.support.model import Model, says, wants
from tests.support.receiver import Receiver, status
from tests.support.service import Service
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

StartService = Callable[..., Service]

DAY = date(2026, 11, 28)
SHOP = """
create table sale (at timestamptz not null, product text not null, quantity int not null, price numeric not null);
create table sales_report (day date not null, job_id bigint not null, lines jsonb not null, total numeric not null);
insert into sale values ('2026-11-27 23:59:59Z', 'yesterday', 1, 1), ('2026-11-28 00:00Z', 'tea', 2, 3.50),
                        ('2026-11-28 12:00Z', 'pot', 1, 20), ('2026-11-28 23:59:59.999Z', 'tea', 1, 3.50),
                        ('2026-11-29 00:00Z', 'tomorrow', 1, 1)
"""
COUNT = "select count(*) from sales_report"
LAB_CALL = (
    "create table lab_call (kind text, job_id bigint, attempt int, pid int, at timestamptz default clock_timestamp())"
)


def test_report_sums_up_its_day_and_announces_its_completion(db: Database, service: StartService) -> None:
    """The webhook of a report is enqueued by the transaction that stores the report and ends the job."""
    db.execute(SHOP)
    with Receiver() as receiver:
        later = status(503, {"retry-after": "0"})

        def refuse_once(to: BaseHTTPRequestHandler) -> None:
            answer = later if len(receiver.requests) == 1 else status(204)
            answer(to)

        receiver.answer = refuse_once
        env = {"WEBHOOK_SECRET": "key", "WEBHOOK_ALLOW_NETWORKS": "127.0.0.0/8"}
        service(handlers="handlers", env=env)
        made = build.enqueue(db.connect(), day=DAY, notify=receiver.url)
        db.wait_for("select count(*) from supervisor.jobs where status = 'done'", 2)

    [(day, job_id, lines, total)] = db.rows("select day, job_id, lines, total from sales_report")
    assert (day, job_id, total) == (DAY, made.id, Decimal("30.50"))
    assert lines == [
        {"product": "pot", "quantity": 1, "amount": 20},
        {"product": "tea", "quantity": 3, "amount": 10.5},
    ]
    refused, delivered = receiver.requests
    assert json.loads(delivered[2])["data"] == {"day": "2026-11-28", "total": "30.50"}
    assert refused[1]["idempotency-key"] == delivered[1]["idempotency-key"]


def test_report_whose_worker_is_killed_in_its_transaction_leaves_one(db: Database, service: StartService) -> None:
    """Its insert had been sent when the worker died: the server must not commit it, and the next run does."""
    db.execute(SHOP)
    running = service(handlers="handlers", processes=1, retry_base_s=0.01)
    [worker] = running.wait_workers(1)
    gate = db.connect(autocommit=False)
    gate.execute("lock table sales_report in share mode")
    made = build.enqueue(db.connect(), day=DAY)
    waiting = "select count(*) from pg_stat_activity where wait_event_type = 'Lock' and query like '%sales_report%'"
    db.wait_for(waiting, 1)
    os.kill(worker, signal.SIGKILL)
    db.wait_for("select crashes from supervisor.jobs where id = %s", 1, params=[made.id])
    gate.commit()

    db.wait_for("select status from supervisor.jobs where id = %s", "done", params=[made.id])
    assert db.rows("select job_id, total from sales_report") == [(made.id, Decimal("30.50"))]
    assert db.rows("select attempts, crashes, claims from supervisor.jobs") == [(1, 1, 2)]


def test_each_report_is_there_once_whenever_workers_are_killed(db: Database, service: StartService) -> None:
    """Kills before, in and after the transactions of 60 reports, 12 times."""
    db.execute(SHOP)
    # Wide enough a window for kills to fall into it.
    db.execute(
        "create function slowly() returns trigger language plpgsql as"
        " $$ begin perform pg_sleep(0.02); return new; end $$"
    )
    db.execute("create trigger slowly before insert on sales_report for each row execute function slowly()")
    running = service(handlers="handlers", processes=2, concurrency=3, retry_base_s=0.01, restart_backoff_s=0)
    made = build.at(max_crashes=100).enqueue_many(db.connect(), [{"day": DAY}] * 60)
    rng = random.Random(20261129)
    for _ in range(12):
        target = min(60, db.value(COUNT) + 1)
        wait_until(partial(reports_are, db, target), 20, "another report is there")
        if workers := running.worker_pids():
            _kill(rng.choice(workers))

    wait_until(lambda: db.statuses() == {"done": 60}, 30, "all are done")
    reports = db.rows("select job_id, count(*)::int from sales_report group by 1")
    assert dict(reports) == {job.id: 1 for job in made}
    assert db.value("select sum(attempts) from supervisor.jobs") == 60, "no kill counted as a failure"


def test_lab_kinds_do_what_their_names_say(db: Database, service: StartService) -> None:
    db.execute(LAB_CALL)
    service(handlers="handlers.lab", lease_s=0.4, reap_every_s=0.2, env={"SUPERVISOR_LAB_DATABASE_URL": db.conninfo})
    kinds = ("email", "flaky", "broken", "slow")
    enqueue_many(db.connect(), [NewJob(kind, {"n": n}, max_attempts=3) for n, kind in enumerate(kinds)])
    db.wait_for("select count(*) from supervisor.jobs where status in ('done', 'dead')", 4)

    ended = db.rows("select kind, status, attempts, crashes from supervisor.jobs order by id")
    assert ended == [("email", "done", 1, 0), ("flaky", "done", 2, 0), ("broken", "dead", 3, 0), ("slow", "done", 1, 0)]
    calls = db.rows("select kind, array_agg(attempt order by at) from lab_call group by kind")
    assert dict(calls) == {"email": [1], "flaky": [1, 2], "broken": [1, 2, 3], "slow": [1]}
    assert "ValueError: broken 2 always fails" in db.value(
        "select last_error from supervisor.jobs where kind = 'broken'"
    )
    took = db.value("select finished_at - started_at from supervisor.jobs where kind = 'slow'")
    assert took.total_seconds() >= 0.9
    now = db.value("select max(at) from lab_call")
    assert abs((now - datetime.now(UTC)).total_seconds()) < 60


TALK = (
    wants(("days_until", {"day": "2027-05-01"}), ("ask_person", {"question": "Is May fine?"})),
    wants(("days_until", {"day": "2027-06-01"})),
    says("in May"),
)
KEY = "sk-this-must-not-be-seen"


def test_an_agent_repeats_only_the_calls_in_which_it_was_interrupted(db: Database, service: StartService) -> None:
    """Its worker is killed in two calls of the model, and the service is replaced in the third. No one sees the key."""
    with Model(*TALK, key=KEY) as model:
        model.odd = [status(500, {"retry-after": "0"}, json.dumps({"error": {"message": f"wrong key {KEY}"}}).encode())]
        model.hold(0, 1, 2)
        env = {"AGENT_URL": model.url, "AGENT_MODEL": "parrot", "AGENT_KEY": KEY}
        quick = {"processes": 1, "retry_base_s": 0.01, "restart_backoff_s": 0, "drain_timeout_s": 0.5}
        start = partial(service, handlers="handlers.agent", env=env, **quick)
        first = start()
        job = ask.enqueue(db.connect(), question="When?")
        send_signal(db.connect(), f"agent:{job.id}:1", "yes, it is")
        for number in (0, 1):
            model.wait_held(number)
            # After the first kill, the kind is in quarantine.
            [worker] = [one["pid"] for one in first.events("extra_worker.started")] or first.worker_pids()
            os.kill(worker, signal.SIGKILL)
        model.wait_held(2)
        assert first.stop() == exit_codes.CUT
        second = start()
        assert result_of(db.connect(), job.id, timeout=30) == "in May"

    assert model.calls == {0: 3, 1: 2, 2: 2}, "one more of each, and one of the first for the error 500"
    results = [json.loads(one["content"])["result"] for one in model.conversation if one["role"] == "tool"]
    assert results[1] == "yes, it is"
    [(steps,)] = db.rows("select steps from supervisor.history")
    assert [step["name"] for step in steps] == ["model", "tool", "tool", f"agent:{job.id}:1", "model", "tool", "model"]
    seen = [str(row) for table in ("history", "signal") for row in db.rows(f"table supervisor.{table}")]
    seen += [str([one.log, one.noise]) for one in (first, second)]
    assert "wrong key ***" in "".join(seen)
    assert KEY not in "".join(seen)


def test_an_agent_repeats_one_call_wherever_its_process_dies(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also while a tool runs."""
    tools: list[date] = []
    totals: list[int] = []

    def days_until(day: date) -> int:
        tools.append(day)
        return 7

    def reset() -> None:
        totals.append(len(tools) + model.calls.total())
        tools.clear()
        model.calls.clear()

    monkeypatch.setitem(TOOLS, "days_until", days_until)
    monkeypatch.setenv("AGENT_MODEL", "parrot")
    call = ("days_until", {"day": "2027-05-01"})
    with Model(wants(call, call), wants(call), says("in May")) as model:
        monkeypatch.setenv("AGENT_URL", model.url)
        deaths = survives(db.connect(autocommit=False), ask.new_job(question="When?"), reset=reset)
        reset()
    assert totals[:3] == [0, 6, 6], "before the first run, and after two without a death"
    assert len(totals[3:]) == len(deaths) >= 12
    assert set(totals[3:]) == {6, 7}


def reports_are(db: Database, at_least: int) -> bool:
    return bool(db.value(COUNT) >= at_least)


def _kill(pid: int) -> None:
    with contextlib.suppress(ProcessLookupError):  # gone since it was seen
        os.kill(pid, signal.SIGKILL)

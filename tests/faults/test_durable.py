"""Workers are killed at random and the database restarts, while jobs of many steps run: no finished step runs again.

A step whose process dies while it runs may run again. The database tells the two apart: what is stored for a step names
the call that returned it, so no later call of this step may exist.
"""

import asyncio
import json
import os
import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import psycopg
import pytest

from supervisor import enqueue_many
from supervisor import signal as send_signal
from supervisor.core.model.new_job import NewJob
from tests.faults.survivor_handlers import TABLES
from tests.support import proc
from tests.support.database import Database
from tests.support.servers import Server
from tests.support.service import Service
from tests.support.sizes import FULL
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

Start = Callable[..., Service]
JOBS, KILLS, RESTARTS = (1_000, 300, 5) if FULL else (10, 5, 1)
WORKERS = 4 if FULL else 2
CALLS = 6  # of steps that write to `ran`, for each job and the one that it gathers
CHARGES, CHARGE_KILLS = (10_000, 200) if FULL else (40, 3)
SEED = int(os.environ.get("TEST_SEED", "7"))
NOTE_OVERWRITES = """
create table overwritten (job_id bigint, name text);
create function note_overwrite() returns trigger language plpgsql as $$
begin
    insert into public.overwritten values (old.job_id, old.name);
    return null;
end $$;
create trigger note_overwrite after update on supervisor.step for each row
    when (old.state = 'done' and old.value::text is distinct from new.value::text) execute function note_overwrite()
"""


def start(service: Start, die_at_effect: int, **env: str) -> Service:
    """The few random kills of the short form may all miss the steps, so there one more death is aimed at a step."""
    if not FULL:
        env["DIE_AT_EFFECT"] = str(die_at_effect)
    return service(
        handlers="tests.faults.survivor_handlers", processes=WORKERS, concurrency=10, restart_budget=10_000,
        retry_base_s=0.01, keep_payload=True, env=env,
    )  # fmt: skip


def kill_one(service: Service, rng: random.Random) -> None:
    """Kill a random worker that is ready."""
    proc.kill(rng.choice(wait_until(service.worker_pids, 30, "a worker is ready")), signal.SIGKILL)


class Orders:
    """Jobs of ten steps, each of which waits for a signal."""

    def __init__(self, db: Database, name: str, rng: random.Random) -> None:
        self._db, self._name = db, name
        self._order = list(range(JOBS))
        rng.shuffle(self._order)
        self._thread = threading.Thread(target=self._send, name=name, daemon=True)
        jobs = [
            NewJob(
                "survivor.order" if number % 2 else "survivor.order_sync",
                {"number": number, "signal": f"{name} {number}"},
            )
            for number in range(JOBS)
        ]
        self.ids = [one.id for one in enqueue_many(db.connect(), jobs)]
        self._thread.start()

    def _send(self) -> None:
        """Send the signals, in another order: some before their job waits, some long after."""
        while self._order:
            with suppress(psycopg.OperationalError), psycopg.connect(self._db.conninfo, autocommit=True) as conn:
                while self._order:
                    send_signal(conn, f"{self._name} {self._order[-1]}", self._order[-1])
                    self._order.pop()
                    time.sleep(0.02 if FULL else 0.08)
            time.sleep(0.05)  # the database restarts

    def wait(self, deadline_s: float) -> None:
        """Wait until none is left."""
        self._thread.join(deadline_s)
        self._db.wait_for("select count(*) from supervisor.job", 0, deadline_s)

    def left(self) -> list[Any]:
        """The rows that these jobs have left, without ids and times."""
        found = self._db.rows(
            """
            select j.payload ->> 'number', j.status::text, r.value,
                   (select json_agg(json_build_array(case when s ->> 'kind' <> 'signal' then s ->> 'name' end,
                                                     s ->> 'number', s ->> 'kind', s ->> 'state',
                                                     case when s ->> 'kind' = 'step' then s -> 'value' ->> 'value'
                                                          else s ->> 'value' end) order by n)
                      from json_array_elements(h.steps) with ordinality as x (s, n)),
                   (select json_agg(json_build_array(l.account, l.amount) order by l.account, l.amount)
                      from ledger l where l.job_id = j.id)
              from supervisor.jobs j
              left join supervisor.history h on h.id = j.id
              left join supervisor.result r on r.job_id = j.id
             where j.id = any (%s) order by (j.payload ->> 'number')::int
            """,
            [self.ids],
        )
        return [list(row) for row in found]


@pytest.mark.timeout(1800 if FULL else 150)
def test_finished_steps_never_run_again(db: Database, server: Server, service: Start) -> None:
    db.execute(TABLES)
    db.execute(NOTE_OVERWRITES)
    one = start(service, JOBS * CALLS + 1)
    rng = random.Random(SEED)
    calm = Orders(db, "calm", rng)
    calm.wait(300)
    before = db.value("select max(id) from ran")
    assert db.value("select count(*) from ran") == JOBS * CALLS, "undisturbed, each step runs once"

    restarts = {KILLS * (number + 1) // (RESTARTS + 1): number for number in range(RESTARTS)}
    began = time.monotonic()
    disturbed = Orders(db, "disturbed", rng)
    for kill in range(KILLS):
        wanted = before + JOBS * CALLS * kill // KILLS
        wait_until(lambda least=wanted: db.value("select max(id) from ran") >= least, 120, "the jobs go on")  # type: ignore[misc]
        time.sleep(rng.uniform(0, 0.02))
        kill_one(one, rng)
        if kill in restarts:
            server.restart("immediate" if restarts[kill] % 2 else "fast")
    disturbed.wait(300)
    took = time.monotonic() - began

    again = db.value("select count(*) - count(distinct (job_id, name)) from ran")
    print(f">>> {JOBS} jobs, {KILLS} kills, {RESTARTS} restarts in {took:.0f} s: {again} interrupted steps ran again")
    assert db.statuses() == {"done": 4 * JOBS}
    assert again > 0, "no kill has interrupted a step: nothing was tested"
    stored = "select (s -> 'value' ->> 'ran')::bigint from supervisor.history h, json_array_elements(h.steps) s"
    rows = db.rows(
        f"select r.job_id, r.name, count(*) filter (where r.id in ({stored} where s ->> 'kind' = 'step')),"
        f" bool_or(r.id > k.id) from ran r join ran k on k.job_id = r.job_id and k.name = r.name"
        f" where k.id in ({stored} where s ->> 'kind' = 'step') group by 1, 2"
    )
    assert len(rows) == 2 * JOBS * CALLS
    assert [row for row in rows if row[2] != 1 or row[3]] == [], "a stored step has run again"
    assert db.rows("select * from overwritten") == [], "a stored step has run again, and was stored again"
    assert disturbed.left() == calm.left()
    assert db.value("select count(*) from supervisor.step") == 0


# -- charges ---------------------------------------------------------------------------------------


class Bank:
    """Charges each time it is asked to, whatever the key, and finds charges by their key. One request at a time."""

    def __init__(self) -> None:
        self.charges: list[str] = []
        self._numbers: dict[str, int] = {}

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            line = await reader.readline()
            if line.endswith(b"\n"):
                writer.write(json.dumps(self._answer(json.loads(line))).encode() + b"\n")
                await writer.drain()
        except ConnectionError:
            pass  # the caller was killed
        finally:
            writer.close()

    def _answer(self, question: dict[str, str]) -> int | None:
        if "find" in question:
            return self._numbers.get(question["find"])
        self.charges.append(question["charge"])
        self._numbers[question["charge"]] = len(self.charges)
        return len(self.charges)


@contextmanager
def open_bank() -> Iterator[tuple[Bank, int]]:
    """A bank on a port of this machine."""
    bank, loop = Bank(), asyncio.new_event_loop()
    server = loop.run_until_complete(asyncio.start_server(bank.serve, "127.0.0.1", 0, backlog=1000))
    thread = threading.Thread(target=loop.run_forever, name="bank", daemon=True)
    thread.start()
    try:
        yield bank, server.sockets[0].getsockname()[1]
    finally:
        loop.call_soon_threadsafe(server.close)
        loop.call_soon_threadsafe(loop.stop)
        thread.join(10)
        loop.close()


@pytest.mark.timeout(1800 if FULL else 150)
@pytest.mark.parametrize("kind", ["survivor.pay", "survivor.pay_blind"])
def test_a_bank_charges_once_if_the_step_can_find_its_charge(db: Database, service: Start, kind: str) -> None:
    rng = random.Random(SEED)
    with open_bank() as (bank, port):
        one = start(service, CHARGES // 2, BANK_PORT=str(port))
        jobs = enqueue_many(db.connect(), [NewJob(kind)] * CHARGES)
        for kill in range(CHARGE_KILLS):
            wanted = CHARGES * kill // CHARGE_KILLS
            wait_until(lambda least=wanted: len(bank.charges) >= least, 120, "the jobs go on")  # type: ignore[misc]
            time.sleep(rng.uniform(0, 0.02))
            kill_one(one, rng)
        db.wait_for("select count(*) from supervisor.job", 0, 600)
        assert db.statuses() == {"done": len(jobs)}
        double = sum(count > 1 for count in Counter(bank.charges).values())
        print(f">>> {kind}: {len(jobs)} jobs, {CHARGE_KILLS} kills, {len(bank.charges)} charges, {double} doubled")
        assert len(set(bank.charges)) == len(jobs), "each job has charged"
        if kind == "survivor.pay":
            assert double == 0
        else:
            assert double > 0, "the control: the kills came at moments that matter"

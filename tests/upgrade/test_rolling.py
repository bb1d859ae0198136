"""Rolling upgrades, and the way back, under load and with kills: no effect is lost or repeated, and no job is dead."""

import base64
import itertools
import os
import random
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest

from supervisor.core.runtime import exit_codes
from tests.support import warm
from tests.support.database import EFFECTS
from tests.support.logins import OWNER
from tests.support.service import ROOT, Service
from tests.support.sizes import FULL
from tests.upgrade import releases
from tests.upgrade.ledger import CARD, KILLED_IN, TICK, Call, Ledger, expected, is_rejected
from tests.upgrade.rolling import KILLS, kill_in_a_call
from tests.upgrade.rolling_handlers import CALLS
from tests.upgrade.traffic import ANYTHING, Traffic

HANDLERS = "tests.upgrade.rolling_handlers"
SHOP = "tests.upgrade.shop"
EFFECTS_OF_CALLS = "select job_id, split_part(note, '=', 1), count(distinct note), count(*) from effects group by 1, 2"


@pytest.mark.slow
@pytest.mark.timeout(1800 if FULL else 400)
def test_each_effect_happens_once_whichever_release_makes_an_attempt(blank_db, tmp_path):
    db, chance, numbers = blank_db, random.Random(1), itertools.count()
    db.execute(f"{EFFECTS}; create table booked (id bigint)")
    first = releases.previous()
    later = [releases.Release(ROOT, "this"), first]
    assert first.command(db, "migrate").returncode == 0

    with ExitStack() as stack:

        def start(release):
            name = f"s{next(numbers)}"
            settings = {"processes": 1, "retry_base_s": 0.05, "drain_timeout_s": 0.1, "run_dir": tmp_path / name}
            service = Service(db, handlers=HANDLERS, root=release.root, roles=OWNER, name=name, **settings)
            stack.enter_context(service).wait_ready(60)
            return service

        leaving = start(first)
        producer = first.producer(db, "roll.order", 0, 1.0)
        stack.callback(producer.kill)
        with Traffic(db, ANYTHING, seed=1, clients=2) as traffic:
            migrated = later[0].command(db, "migrate")
            assert migrated.returncode == 0, migrated.stderr
            for release in later:
                coming = start(release)
                for service in chance.sample([leaving, coming] * KILLS, 2 * KILLS):
                    kill_in_a_call(db, service)
                assert leaving.stop() in (exit_codes.OK, exit_codes.CUT)
                leaving = coming
        orders = sorted(map(int, producer.communicate(timeout=30)[0].split()))
        assert (producer.returncode, traffic.errors) == (0, [])
        db.wait_for("select count(*) from supervisor.job", 0, 600 if FULL else 200)
        assert leaving.stop() == exit_codes.OK

    assert db.rows("select id, kind, last_error from supervisor.jobs where status <> 'done'") == []
    assert db.value("select count(*) from supervisor.history where id = any(%s)", [traffic.added]) == len(traffic.added)
    assert db.value("select array_agg(id order by id) from booked") == orders
    results = dict(db.rows("select job_id, value from supervisor.result where job_id = any(%s)", [orders]))
    assert results == {one: CALLS[one % 3] for one in orders}
    calls = db.rows(EFFECTS_OF_CALLS)
    assert sorted(what for _, what, _, _ in calls) == sorted(what for one in orders for what in CALLS[one % 3])
    assert [(job, what) for job, what, keys, _ in calls if keys != 1] == [], "each call had one key"
    assert db.value("select count(distinct split_part(note, '=', 2)) from effects") == len(calls), "and its own"
    print(f"{len(orders)} orders, {len(calls)} effects, {sum(made - 1 for *_, made in calls)} calls were repeated")


class Shop:
    """The supervisors and the producers of shop.py. Each deploy has a number, which its calls write into the ledger."""

    def __init__(self, db, folder, stack):
        self._db, self._folder, self._stack = db, folder, stack
        self._key = base64.urlsafe_b64encode(os.urandom(32)).decode()

    def _service(self, release, deploy):
        env = {"DJANGO_SETTINGS_MODULE": "tests.contract.django_settings", "SHOP_LEDGER": str(self._folder)}
        return Service(
            self._db, handlers=SHOP, celery=f"{SHOP}:app", root=release.root, roles=OWNER, name=f"s{deploy}",
            env=env | {"SHOP_DEPLOY": str(deploy)}, payload_keys=self._key, queues="*", processes=1, retry_base_s=0.05,
            drain_timeout_s=0.1, run_dir=self._folder / f"s{deploy}",
        )  # fmt: skip

    def supervisor(self, release, deploy):
        service = self._stack.enter_context(self._service(release, deploy))
        service.wait_ready(60)
        return service

    def producer(self, release, deploy, *words):
        producer = warm.Popen(
            [sys.executable, "-c", f"from {SHOP} import produce; produce()", *words],
            cwd=release.root, env=self._service(release, deploy).env, stdin=subprocess.PIPE,
        )  # fmt: skip
        self._stack.callback(producer.kill)
        return producer

    def tables_with(self, text):
        tables = self._db.rows("select tablename from pg_tables where schemaname = 'supervisor'")
        search = "select exists (select from supervisor.{} as line where strpos(line::text, %s) > 0)"
        return [table for (table,) in tables if self._db.value(search.format(table), [text])]


def finish(producer):
    producer.communicate(timeout=60)
    assert producer.returncode == 0


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("kills", [1, pytest.param(max(KILLS, 12), marks=pytest.mark.slow)], ids=["short", "full"])
def test_encrypted_sagas_and_tasks_survive_an_upgrade_a_rollback_and_another_upgrade(blank_db, tmp_path, kills):
    """Each deploy begins while workflows and child jobs are waiting, and nothing prepares the rollback."""
    db, ledger, places = blank_db, Ledger(tmp_path), itertools.cycle(KILLED_IN)
    old, new = releases.previous(), releases.Release(ROOT, "this")
    assert old.command(db, "migrate").returncode == 0

    with ExitStack() as stack:
        shop = Shop(db, tmp_path, stack)
        leaving, producer = shop.supervisor(old, 0), shop.producer(old, 0)
        for deploy, release in enumerate((new, old, new), 1):
            ledger.wait_for_waiting_orders(deploy - 1)
            ledger.wait_for_scheduled_run(deploy - 1)
            if release is new:
                migrated = new.command(db, "migrate")
                assert migrated.returncode == 0, migrated.stderr
            coming = shop.supervisor(release, deploy)
            for victim in (deploy - 1, deploy) * kills:
                os.kill(ledger.hold(next(places), victim), signal.SIGKILL)
            assert shop.tables_with(CARD) == []
            if kills > 1 and release is old:  # its jobs come back only when its lease has expired
                ledger.hold("charge", deploy - 1)
                leaving.kill()
            else:
                assert leaving.stop() in (exit_codes.OK, exit_codes.CUT)
            finish(producer)
            leaving, producer = coming, shop.producer(release, deploy)
            ledger.wait_for_approved_orders(deploy)
        finish(producer)
        finish(shop.producer(new, 3, "only approve"))
        db.execute("select supervisor.pause_schedule(name) from supervisor.schedule")
        db.wait_for("select count(*) from supervisor.job", 0, 600 if kills > 1 else 120)
        assert leaving.stop() == exit_codes.OK

    assert ledger.faults() == []
    unfinished = "select kind, status, count(*) from supervisor.jobs where status <> 'done' group by 1, 2"
    assert db.rows(unfinished) == [("shop.order", "cancelled", sum(map(is_rejected, ledger.orders())))]
    assert ledger.repeated() >= set(KILLED_IN)
    print(f"{len(ledger.orders())} orders, {len(ledger.calls())} calls, {6 * kills} workers were killed in a call")


@pytest.mark.parametrize(
    ("fault", "plant"),
    [
        (None, lambda calls: [*calls, calls[0]]),
        ("never called", lambda calls: calls[2:]),
        ("never called", lambda calls: [*calls, *(Call(at, TICK, str(at), CARD, 0, True) for at in (7, 9))]),
        ("never answered", lambda calls: [call for call in calls if call.what != "charge" or not call.answered]),
        ("under 2 keys", lambda calls: [*calls, calls[0]._replace(key="another")]),
        ("shares its key", lambda calls: [call._replace(key="one") for call in calls]),
        ("not expected", lambda calls: [*calls, calls[0]._replace(what="refund", key="new")]),
        ("other arguments", lambda calls: [calls[0]._replace(card="encrypted"), *calls]),
    ],
)
def test_the_ledger_accepts_a_repeated_call_and_finds_each_fault(tmp_path, fault, plant):
    ledger = Ledger(tmp_path)
    ledger.add_order(0)
    calls = [Call(0, what, what, CARD, 0, answered) for what in expected(0) for answered in (False, True)]
    for call in plant(calls):
        ledger.add(call)
    assert fault in ledger.faults()[0] if fault else ledger.faults() == []

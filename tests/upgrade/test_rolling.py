"""Rolling upgrades, and the way back, under load and with kills: no effect is lost or repeated, and no job is dead."""

import itertools
import os
import random
import signal
from contextlib import ExitStack, suppress

import pytest

from supervisor.runtime import exit_codes
from tests.support.database import EFFECTS
from tests.support.logins import OWNER
from tests.support.service import ROOT, Service
from tests.support.sizes import FULL
from tests.support.waiting import wait_until
from tests.upgrade import releases
from tests.upgrade.rolling_handlers import CALLS
from tests.upgrade.traffic import ANYTHING, Traffic

pytestmark = pytest.mark.slow

KILLS = int(os.environ.get("TEST_ROUNDS") or (20 if FULL else 1))
HANDLERS = "tests.upgrade.rolling_handlers"
EFFECTS_OF_CALLS = "select job_id, split_part(note, '=', 1), count(distinct note), count(*) from effects group by 1, 2"
CALLING = "select max(pid) from effects where pid = any(%s) and at > clock_timestamp() - interval '100 ms'"


def kill_in_a_call(db, service):
    """Kill a worker while it waits for the provider's answer."""

    def killed():
        if pid := db.value(CALLING, [service.worker_pids(extra=True)]):
            with suppress(ProcessLookupError):  # an extra worker exits after its run, so find another one
                os.kill(pid, signal.SIGKILL)
                return pid
        return None

    pid = wait_until(killed, 120, "a worker is killed while it calls the provider")
    wait_until(lambda: set(service.worker_pids()) - {pid}, 120, "another worker has started")


@pytest.mark.timeout(1800 if FULL else 400)
@pytest.mark.parametrize(
    "way",
    [
        ("0.2.0", "this"),
        *((one, "this", one) for one in ("0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0")),
    ],
    ids="-".join,
)
def test_each_effect_happens_once_whichever_release_makes_an_attempt(blank_db, tmp_path, way):
    db, chance, numbers = blank_db, random.Random(1), itertools.count()
    db.execute(f"{EFFECTS}; create table booked (id bigint)")
    first, *later = (releases.Release(ROOT, one) if one == "this" else releases.of(one) for one in way)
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

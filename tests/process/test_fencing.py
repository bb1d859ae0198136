"""A supervisor that cannot reach the database stops its jobs. unit/test_leases.py checks when it does that."""

import signal

import pytest

from tests.support.fault_handlers import MODULES
from tests.support.jobs import enqueue, wait_done
from tests.support.proxy import Proxy

SLOW = {"seconds": 600}


@pytest.mark.parametrize("kind", ["f.slow", "t.block"])
def test_a_run_is_interrupted_or_else_killed_and_runs_again_without_a_charge(db, service, kind):
    """The second handler blocks the event loop, so its worker cannot interrupt it."""
    with Proxy(db.conninfo) as proxy:
        one = service(handlers=MODULES, processes=1, lease_s=6, drain_timeout_s=600, database_url=proxy.conninfo)
        [job] = enqueue(db, kind, SLOW)
        db.wait_for("select count(*) from effects where note = 'start'", 1)
        proxy.freeze()
        exited = one.wait_event("worker.exited", 30)
        assert exited["caused"] == "fence"
        if kind == "t.block":
            assert exited["code"] == -signal.SIGKILL
        else:
            assert db.effects("stopped") == {job: 1}
        db.execute("""update supervisor.job set payload = '{"seconds": 0}'""")
        proxy.thaw()
        wait_done(db, 1)
        assert db.rows("select attempts, crashes from supervisor.history") == [(1, 0)]
        assert (db.effects("start"), db.effects("done")) == ({job: 2}, {job: 1})

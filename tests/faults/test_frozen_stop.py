"""A stop ends within its budget even if the database is silent."""

import time
from collections.abc import Callable

from supervisor.core.runtime import exit_codes
from supervisor.core.runtime.stop_budget import CLOSE_CONNECTIONS_S, HOOK_START_S, SETTLE_S, needed_s
from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.proxy import Proxy
from tests.support.service import Service
from tests.support.sizes import within


def test_a_stop_with_a_silent_database_keeps_within_the_grace(
    db: Database, proxy: Proxy, service: Callable[..., Service]
) -> None:
    """The database neither answers nor hangs up. The service exits before the platform would kill it."""
    one = service(processes=2, drain_timeout_s=2, lease_s=60, env={"SUPERVISOR_DATABASE_URL": proxy.conninfo})
    enqueue(db, "t.stubborn", {"seconds": 60}, count=2)
    db.wait_for("select count(*)::int from effects where note = 'start'", 2)
    proxy.freeze()
    begun = time.monotonic()
    assert one.stop(deadline_s=needed_s(2) - HOOK_START_S) == exit_codes.CUT
    took = time.monotonic() - begun
    # All last statements share one deadline (unit/test_shutdown_cleanup.py).
    assert took < within(2 + SETTLE_S + CLOSE_CONNECTIONS_S)

"""Kills workers during a rolling upgrade."""

import os
import signal
from contextlib import suppress

from tests.support.sizes import FULL
from tests.support.waiting import wait_until

KILLS = int(os.environ.get("TEST_ROUNDS") or (20 if FULL else 1))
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

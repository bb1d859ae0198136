"""Messages from concurrent senders to jobs in a service whose workers are killed."""

import os
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from supervisor import enqueue, send
from tests.support.sizes import FULL
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

HANDLERS = "tests.workflows.talking_handlers"
SENDERS = 10
EACH = 1000 if FULL else 30


@pytest.mark.timeout(900 if FULL else 120)
def test_each_message_is_received_once_and_in_the_order_of_its_sender(db, service):
    db.execute("create table received (id serial, job bigint, sender int, number int); grant all on received to public")
    db.execute("grant all on received_id_seq to public")
    running, conn = service(handlers=HANDLERS, processes=2), db.connect()
    jobs = [enqueue(conn, kind, {"left": SENDERS * EACH // 2}).id for kind in ("talk.race", "talk.plain")]

    def sends(sender):
        job, topic = jobs[sender % 2], "b" if sender % 4 == 2 else "a"
        with db.connect(autocommit=False) as own:
            for number in range(EACH):
                if number % 10 == 0:
                    send(own, job, topic, [sender, -1])
                    own.rollback()
                send(own, job, topic, [sender, number])
                time.sleep(random.random() * 0.05)  # others commit later messages first
                own.commit()

    def received():
        return db.value("select count(*) from received")

    total, kills = SENDERS * EACH, 50 if FULL else 4
    with ThreadPoolExecutor(SENDERS) as pool:
        sending = [pool.submit(sends, sender) for sender in range(SENDERS)]
        for kill in range(1, kills + 1):
            wait_until(lambda kill=kill: received() >= total * kill // (kills + 1), 60, "more are received")
            for pid in running.worker_pids():
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        for one in sending:
            one.result()
    wait_until(lambda: not db.value("select count(*) from supervisor.job"), 60, "the jobs end")

    assert db.rows("select status, last_error from supervisor.dead_letter") == []
    by_sender = db.rows("select sender, array_agg(number order by id) from received group by 1 order by 1")
    assert by_sender == [(sender, list(range(EACH))) for sender in range(SENDERS)]
    assert db.value("select count(*) from supervisor.message") == 0

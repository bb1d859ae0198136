"""Runs of an agent side by side on a real worker."""

from collections import Counter

import pytest

from supervisor import enqueue, result_of, signal
from tests.workflows.agent_shop import answer_for, calls_for

pytestmark = pytest.mark.slow

CUSTOMERS = ["ann!", "bob", "cy!"]
WAITING = """
select count(*)::int from supervisor.step s join supervisor.job j on j.id = s.job_id
 where j.id = %s and j.lease is null and s.kind = 'signal' and s.state = 'waiting'
"""


def test_two_approvals_take_no_worker_and_a_death_mixes_nothing_up(db, service):
    running = service(handlers="tests.workflows.agent_handlers", processes=1, retry_base_s=0.01, restart_backoff_s=0)
    conn = db.connect()
    for together, way in (("in_branches", "by_run"), ("in_a_pool", "by_stream"), ("in_branches", "by_events")):
        job = enqueue(conn, "agents.shop", {"customers": CUSTOMERS, "together": together, "way": way})
        for waits, who in ((2, "cy!"), (1, "ann!")):
            db.wait_for(WAITING, waits, 30, [job.id])
            asked = "select split_part(note, ' ', 3) from effects where job_id = %s and note like %s"
            [(token,)] = db.rows(asked, [job.id, f"token {who} %"])
            signal(conn, token, {"approvals": {"call": True}})
            db.wait_for(
                "select count(*)::int from effects where job_id = %s and note = %s", 1, 30, [job.id, f"{who} thought 2"]
            )
        assert result_of(conn, job.id, timeout=30) == [answer_for(who) for who in CUSTOMERS]
        notes = db.rows("select note from effects where job_id = %s and note not like 'token %%'", [job.id])
        assert Counter(tuple(note.split(" ", 1)) for (note,) in notes) == calls_for(CUSTOMERS)
    assert len(running.events("worker.exited")) == 3
    assert not running.events("job.branch_busy")

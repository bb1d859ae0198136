"""A worker of release 0.11 does not always say which job calls `enqueue`. Its jobs must keep their retries."""

from supervisor import enqueue
from tests.support.logins import OWNER
from tests.support.service import Service
from tests.upgrade import releases


def test_a_job_in_a_worker_of_0_11_is_not_cancelled_by_its_own_successor(db):
    for kind in ("paging.direct", "paging.thread"):
        enqueue(db.connect(), kind, {"page": 1}, unique_key=kind)

    old = releases.of("0.11.0")
    with Service(db, handlers="tests.upgrade.paging_handlers", root=old.root, roles=OWNER, processes=1):
        db.wait_for("select count(*) from supervisor.job", 0, 120)

    ends = db.rows("select status, attempts from supervisor.jobs order by id")
    assert ends == [("done", 2), ("done", 2), ("done", 1), ("done", 1)]

"""`--until-idle` ends a service when there is nothing to do, and not before."""

from collections.abc import Callable

from supervisor.core.runtime import exit_codes
from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.service import Service


def test_the_service_exits_when_no_job_is_claimable_or_running(db: Database, service: Callable[..., Service]) -> None:
    db.execute("select supervisor.pause_queue('paused')")
    [first] = enqueue(db, "t.sleep", {"seconds": 1.5})  # longer than the service waits
    [child] = enqueue(db, "t.effect", after=[first])
    enqueue(db, "t.effect", delay=3600)
    enqueue(db, "t.effect", queue="paused")

    one = service(arguments=["--until-idle", "1s"], poll_every_s=60)
    assert one.wait_exit() == exit_codes.OK

    assert db.statuses() == {"done": 2, "queued": 2}
    assert child in db.effects("done")
    assert "no job could be claimed or was running for 1 s" in one.wait_event("supervisor.stopping")["reason"]


def test_a_service_that_cannot_see_jobs_is_not_idle(db: Database, service: Callable[..., Service]) -> None:
    one = service(until_idle_s=5, processes=1)
    db.execute("alter schema supervisor rename to away")
    one.wait_event("poll.refused", 20)
    assert one.events("supervisor.stopping") == []
    db.execute("alter schema away rename to supervisor")
    assert one.wait_exit() == exit_codes.OK

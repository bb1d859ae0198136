"""With `pass_on_priority`, child jobs and the compensation get a workflow's priority, unless they have their own."""

import pytest

from supervisor import Ended, NewJob, Reject, SyncJob, handler, workflow
from supervisor.testing import drain
from tests.support.jobs import wait_done


@handler("priority.plain")
def plain() -> None: ...


@handler("priority.own", priority=0)
def own() -> None: ...


@handler("priority.cleanup", priority=3)
def cleanup(ended: Ended) -> None: ...


def nothing() -> None: ...


def order(job: SyncJob) -> None:
    job.step("charge", nothing)
    inheriting = [plain.new_job(), NewJob(plain.kind)]
    job.gather(
        "all",
        [*inheriting, own.new_job(), NewJob(own.kind), plain.at(priority=0).new_job(), NewJob(plain.kind, priority=9)],
    )
    raise Reject("sold out")


passing = workflow("priority.passing", priority=5, compensate={"charge": nothing}, pass_on_priority=True)(order)
cleaning = workflow("priority.cleaning", when_dead=cleanup, pass_on_priority=True)(order)
usual = workflow("priority.usual", priority=5, compensate={"charge": nothing})(order)


@workflow("priority.remote", pass_on_priority=True)
def remote(job: SyncJob) -> None:
    job.gather("all", [NewJob("elsewhere.plain"), NewJob("elsewhere.own")])


@pytest.mark.parametrize("in_worker", [True, False])
@pytest.mark.parametrize(
    ("flow", "of_children", "of_when_dead"), [(passing, -50, -50), (cleaning, -50, 3), (usual, 0, 5)]
)
def test_children_and_failure_handlers(db, service, in_worker, flow, of_children, of_when_dead):
    flow.at(priority=-50).enqueue(conn := db.connect())
    if in_worker:
        service(handlers=__name__, processes=1)
    else:
        drain(conn)
    wait_done(db, 7)
    found = db.value("select array_agg(priority order by id) from supervisor.jobs")
    assert found == [-50, of_children, of_children, 0, 0, 0, 9, of_when_dead]


def test_a_handler_of_another_application_keeps_its_priority(db, service):
    db.execute("""select supervisor.declare_kinds('{"elsewhere.plain": {}, "elsewhere.own": {"priority": 7}}', 600)""")
    remote.at(priority=-50).enqueue(db.connect())
    service(handlers=__name__, processes=1)
    db.wait_for("select array_agg(priority order by id) from supervisor.jobs", [-50, -50, 7])

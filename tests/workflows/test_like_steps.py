"""What holds for a step holds for a child job: its result and its renaming. Steps get start hooks, as handlers do."""

from decimal import Decimal
from functools import partial

import pytest
from asgiref.sync import sync_to_async
from pydantic import BaseModel, SecretStr
from structlog.testing import capture_logs

from supervisor import AsyncJob, Cancel, SyncJob, handler, result_of, signal, workflow
from supervisor.core.model.handler import _registry
from supervisor.core.model.hooks import StartHook
from supervisor.errors import JobsFailed
from supervisor.testing import drain, provide
from tests.support.jobs import enqueue, wait_done
from tests.support.registry import own_registry  # noqa: F401
from tests.workflows.ledger.moved import Fare


class Room(BaseModel):
    door_code: SecretStr


def test_only_the_workflow_gets_the_exact_result(db):
    conn, got = db.connect(), []

    @handler("fare", result_for=60)
    def fare() -> Fare:
        return Fare(city_tax=12)

    @workflow("stay")
    def stay(job: SyncJob) -> None:
        got.extend(job.gather("fares", [fare.new_job()]))

    job_id = stay.enqueue(conn).id
    drain(conn)
    assert (got[0].city_tax, result_of(conn, job_id + 1)) == (12, {"cityTax": 12})


def test_a_result_may_arrive_in_another_container(db):
    conn, got = db.connect(), []

    @handler("pairs")
    def pairs():
        return (1, {"rows": iter([2]), "set": {3}})

    @workflow("stay")
    def stay(job: SyncJob) -> None:
        got.extend(job.gather("pairs", [pairs.new_job()]))

    stay.enqueue(conn)
    drain(conn)
    assert got == [[1, {"rows": [2], "set": [3]}]]


def room() -> Room:
    return Room(door_code=SecretStr("sesame"))


def total() -> dict:
    return {"total": Decimal("9.90")}


def totals():
    return {"totals": (Decimal(number) for number in "12")}


@pytest.mark.parametrize(
    ("function", "said"),
    [(room, "door_code is a secret"), (total, "is of type Decimal"), (totals, "is of type Decimal")],
)
def test_a_result_that_would_arrive_changed_makes_the_child_dead_and_holds_the_compensations(db, function, said):
    conn, got, child = db.connect(), [], handler("child")(function)

    def refund(payment: int | None) -> None:
        got.append("refunded")

    @workflow("stay", compensate={"charge": refund})
    def stay(job: SyncJob) -> None:
        job.step("charge", int)
        got.extend(job.gather("children", [child.new_job()]))

    stay.enqueue(conn)
    with capture_logs() as logs:
        drain(conn, ahead=3600)
    [(status, attempts, error)] = db.rows(
        "select status, attempts, last_error from supervisor.jobs where kind = 'child'"
    )
    assert (status, attempts, got) == ("dead", 1, [])
    assert said in error
    assert "sesame" not in error + str(logs)


def test_results_keep_their_places_if_the_children_are_renamed_and_reordered(db):
    conn, order, got = db.connect(), [0, 1, 2], []

    def tenfold(number: int) -> int:
        if number == 1:
            raise Cancel("no")
        return number * 10

    child = handler("old")(tenfold)

    @workflow("parent")
    def parent(job: SyncJob) -> None:
        try:
            job.gather("all", [child.new_job(number) for number in order])
        except JobsFailed as error:
            got.append(error.results)
        job.wait_for("deployed")

    parent.enqueue(conn)
    drain(conn)
    del _registry["old"]
    child, order = handler("new", aliases=["old"])(tenfold), [2, 0, 1]
    signal(conn, "deployed")
    assert [ran.status for ran in drain(conn)] == ["done"]
    assert got == [{0: 0, 2: 20}, {0: 20, 1: 0}]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_step_gets_the_value_of_a_start_hook_in_a_test(db, is_async):
    conn, seen = db.connect(), []

    async def connect():
        yield "client"
        seen.append("closed")

    http = StartHook(connect)

    def ship(client: str = http.provided) -> None:
        seen.append(client)

    def write(conn, *, client: str = http.provided) -> None:
        seen.append(client)

    def plain(job: SyncJob) -> None:
        job.step("default", ship)
        job.step_transaction("other", write)
        job.step("own", ship, "own")

    async def awaited(job: AsyncJob) -> None:
        await job.step("default", ship)
        await job.step("other", sync_to_async(ship))
        await job.step("own", partial(ship, client="own"))

    order = workflow("order")(awaited if is_async else plain)
    order.enqueue(conn)
    drain(conn)
    order.enqueue(conn)
    with provide(http, "fake"):
        drain(conn)
    assert seen == ["client", "client", "own", "closed", "fake", "fake", "own"]


def test_a_worker_starts_a_lazy_hook_for_a_step_and_passes_on_exact_results(db, service):
    [job_id] = enqueue(db, "quote", {})
    service(handlers="tests.workflows.fare_handlers", processes=1)
    wait_done(db, 4)
    assert result_of(db.connect(), job_id) == [12, 12, 12]

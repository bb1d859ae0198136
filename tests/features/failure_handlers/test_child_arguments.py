"""A compensation sees the arguments with which its child job ran."""

from supervisor import Cancel, ChildJob, SyncJob, handler, workflow
from supervisor.testing import drain
from tests.support.registry import own_registry  # noqa: F401


def test_the_payload_of_a_child_includes_its_defaults(db):
    conn, payloads = db.connect(), []

    @handler("leg")
    def book(leg: str, region: str = "eu", seats: int = 1) -> str:
        return leg

    def cancel(booking: str | None, child: ChildJob) -> None:
        payloads.append(child.payload)

    @workflow("trip", compensate={"legs": cancel})
    def trip(job: SyncJob) -> None:
        job.gather("legs", [book.new_job("flight", seats=2)])
        raise Cancel("no visa")

    trip.enqueue(conn)
    drain(conn)

    assert payloads == [{"leg": "flight", "region": "eu", "seats": 2}]

"""Orders that reserve, wait for an approval, charge, ship and wait again. Use with the fixture `own_registry`."""

from supervisor import SyncJob, signal, workflow
from supervisor.core.model.handler import _registry
from supervisor.testing import drain
from tests.support.gates import look

_MAX_RUNS = 20_000
CHARGE = "now step 'charge' is reversed by its compensation"


def _step() -> str:
    return "done"


def reverse(result: str) -> None: ...


def place_orders(db, count=1):
    """The ids of new orders that wait for their approval."""
    if "order" not in _registry:

        @workflow("order", compensate=dict.fromkeys(("reserve", "charge", "ship"), reverse))
        def order(job: SyncJob) -> None:
            job.step("reserve", _step)
            job.wait_for(f"approved {job.id}")
            job.step("charge", _step)
            job.step("ship", _step)
            job.wait_for(f"delivered {job.id}")

    with db.connect() as conn:
        ids = [_registry["order"].enqueue(conn).id for _ in range(count)]
        drain(conn, limit=_MAX_RUNS)
    return ids


def send(db, name, *ids):
    """A second operator sends the signal *name* to these orders, and they go on."""
    with db.connect() as conn:
        for job_id in ids:
            signal(conn, f"{name} {job_id}")
        drain(conn, limit=_MAX_RUNS)


def wake(db, *ids):
    """Approve these orders, so that they are due. Nothing runs them yet."""
    with db.connect() as conn:
        for job_id in ids:
            signal(conn, f"approved {job_id}")
        look(conn, _MAX_RUNS)


def approve(db, job_id=1):
    send(db, "approved", job_id)


def cancelled(db):
    return [row[0] for row in db.rows("select id from supervisor.jobs where status = 'cancelled' order by id")]

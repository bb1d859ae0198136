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


def copy_order(db, job_id, count):
    """The ids of *count* copies of an order that waits for its approval. Running thousands would take minutes."""
    ids = db.value("select array_agg(nextval('supervisor.job_id_seq')) from generate_series(1, %s)", [count])
    for table, key in (("job", "id"), ("gated", "job_id"), ("step", "job_id")):
        db.execute(
            f"""insert into supervisor.{table} overriding system value
                select copy.* from supervisor.{table} x, unnest(%(ids)s::bigint[]) as new (id), jsonb_populate_record(
                       x, replace(to_jsonb(x)::text, 'approved {job_id}', 'approved ' || new.id)::jsonb
                          || jsonb_build_object('{key}', new.id)) copy
                 where x.{key} = {job_id}""",
            {"ids": ids},
        )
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

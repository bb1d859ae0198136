"""A value of any generated type arrives unchanged in each place, or is refused. `VALUES_SEED` chooses other types."""

import os
from random import Random

import pytest

from supervisor import SyncJob, handler, result_of, send, signal, workflow
from supervisor.errors import InvalidJob
from supervisor.testing import drain
from tests.support.registry import own_registry  # noqa: F401
from tests.workflows.generated_values import Generator, anatomy

SEED = int(os.environ.get("VALUES_SEED", "0"))
COUNT = int(os.environ.get("VALUES_COUNT", "30"))


def declare(seed, arrived):
    """Return a workflow that sends a value through each place, that value, and its type."""
    kind, make = Generator(Random(seed)).kind(seed % 3 + 1)
    sent = make()

    def produce() -> kind:
        return sent

    @handler(f"echo.{seed}")
    def echo(value: kind) -> kind:
        return value

    @workflow(f"travel.{seed}", result_for=60)
    def travel(job: SyncJob, value: kind) -> kind:
        arrived.append(("argument", value))
        arrived.append(("step", job.step("produce", produce)))
        arrived.append(("child", job.gather("echo", [echo.new_job(value)])[0]))
        arrived.append(("signal", job.wait_for(f"signal.{seed}", type=kind)))
        arrived.append(("message", job.receive("topic", type=kind)))
        job.sleep("pause", 60)
        return value

    return travel, sent, kind


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_a_generated_value_arrives_unchanged_in_each_place_or_is_refused(db):
    conn, accepted = db.connect(), 0
    for seed in range(SEED * COUNT, (SEED + 1) * COUNT):
        arrived = []
        travel, sent, kind = declare(seed, arrived)
        try:
            job = travel.enqueue(conn, sent)
        except InvalidJob:
            continue
        signal(conn, f"signal.{seed}", sent)
        send(conn, job, "topic", sent)
        drain(conn, ahead=120)
        accepted += 1
        [(status, error)] = conn.execute("select status, last_error from supervisor.jobs where id = %s", [job.id])
        assert status == "done", (seed, error)
        arrived.append(("result", result_of(conn, job, type=kind, timeout=0)))
        assert [place for place, value in arrived if anatomy(value) != anatomy(sent)] == [], seed
        for place in ("argument", "step", "child", "signal", "message"):
            texts = [repr(value) for where, value in arrived if where == place]
            assert len(texts) > 1
            assert len({*texts}) == 1, (seed, place)  # each replay iterates alike
    assert accepted > COUNT * 2 // 3

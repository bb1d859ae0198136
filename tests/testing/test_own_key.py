"""A job whose enqueue is skipped because it holds the key itself causes one warning for its kind."""

from contextlib import suppress

import pytest

from supervisor import NewJob, enqueue, enqueue_many, handler
from supervisor.errors import UniqueConflict
from supervisor.runtime.advice import redirected
from supervisor.testing import drain
from tests.support.jobs import wait_done

APP = """
import os, psycopg, pydantic
from supervisor import Batch, Job, enqueue, handler

class Item(pydantic.BaseModel):
    key: str

def again(kind, key):
    with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"]) as conn:
        enqueue(conn, kind, unique_key=key)

@handler("k.sync")
def plain(key: str) -> None:
    again("k.sync", key)

@handler("k.async")
async def awaited(job: Job, key: str) -> None:
    async with job.transaction() as conn:
        await enqueue(conn, "k.async", unique_key=key)

@handler("k.batch", batch=10)
def batched(items: Batch[Item]) -> None:
    again("k.batch", list(items)[-1].key)
"""


@pytest.mark.parametrize("is_bulk", [False, True])
@pytest.mark.parametrize(
    ("key", "on_conflict", "warnings"),
    [("own", "skip", 1), ("own", "replace", 1), ("own", "raise", 0), ("other", "skip", 0), ("free", "skip", 0)],
)
def test_only_a_silent_conflict_with_the_running_job_is_reported(shop, is_bulk, key, on_conflict, warnings):
    conn, said = shop.connect(autocommit=False), []

    @handler("k.poll")
    def poll() -> None:
        with suppress(UniqueConflict):
            if is_bulk:
                enqueue_many(conn, [NewJob("k.next", unique_key=key, in_=3600)], on_conflict=on_conflict)
            else:
                enqueue(conn, "k.next", unique_key=key, in_=3600, on_conflict=on_conflict)

    enqueue(conn, "k.next", unique_key="other", in_=3600)
    with redirected(said.append):
        for _ in range(2):
            assert [enqueue(conn, poll, unique_key="own").created for _ in range(2)] == [True, False]
            assert [ran.status for ran in drain(conn)] == ["done"]

    assert ["'k.poll'" in text and "Snooze" in text for text in said] == [True] * warnings


def test_a_worker_warns_once_for_each_kind(db, service, tmp_path):
    (tmp_path / "chains.py").write_text(APP)
    kinds = ["k.async", "k.batch", "k.sync"]
    jobs = [NewJob(kind, {"key": f"{kind}{n}"}, unique_key=f"{kind}{n}") for kind in kinds for n in range(2)]
    enqueue_many(db.connect(), jobs)
    supervisor = service(handlers="chains", processes=1, concurrency=1, env={"PYTHONPATH": str(tmp_path)})

    wait_done(db, len(jobs), 60)

    assert supervisor.stop() == 0
    assert sorted(event["reason"].split("'")[1] for event in supervisor.events("input.doubtful")) == kinds

"""A job that enqueues a job with its own unique key gets an error, unless it has chosen what should happen."""

import pytest

from supervisor import NewJob, enqueue, enqueue_many, handler
from supervisor.errors import UniqueConflict
from supervisor.testing import drain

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


@pytest.mark.parametrize("others", [None, 0, 1, 30])
@pytest.mark.parametrize(
    ("key", "on_conflict", "expected"),
    [
        ("own", None, "making this call"),
        ("own", "skip", "skipped"),
        ("own", "replace", "created"),
        ("other", None, "skipped"),
        ("free", None, "created"),
    ],
)
def test_only_an_unchosen_conflict_with_the_calling_job_raises(shop, others, key, on_conflict, expected):
    conn, seen = shop.connect(autocommit=False), []

    @handler("k.poll")
    def poll() -> None:
        try:
            if others is None:
                job = enqueue(conn, "k.poll", unique_key=key, in_=3600, on_conflict=on_conflict)
            else:
                jobs = [NewJob("k.poll", unique_key=name, in_=3600) for name in (*map(str, range(others)), key)]
                job = enqueue_many(conn, jobs, on_conflict=on_conflict)[-1]
            seen.append("created" if job.created else "skipped")
        except UniqueConflict as error:
            seen.append(str(error))
            assert conn.execute("select count(*) from supervisor.job").fetchall() == [(2,)]

    enqueue(conn, poll, unique_key="other", in_=3600)
    enqueue(conn, poll, unique_key="own")

    assert [ran.status for ran in drain(conn)] == ["done"]
    assert [expected in text for text in seen] == [True]


def test_a_job_imports_all_pages_by_replacing_itself(shop):
    conn, pages = shop.connect(autocommit=False), []

    @handler("k.import", unique_key="import:{account}")
    def import_page(account: int, page: int) -> None:
        pages.append(page)
        if page < 3:
            import_page.at(on_conflict="replace").enqueue(conn, account, page + 1)

    import_page.enqueue(conn, 7, 1)
    drain(conn)

    assert pages == [1, 2, 3]


def test_each_sort_of_handler_gets_the_error_in_a_worker(db, service, tmp_path):
    (tmp_path / "chains.py").write_text(APP)
    kinds = ["k.async", "k.batch", "k.sync"]
    keys = [(kind, f"{kind}{n}") for kind in kinds for n in range(2)]
    enqueue_many(db.connect(), [NewJob(kind, {"key": key}, unique_key=key, max_attempts=1) for kind, key in keys])
    service(handlers="chains", processes=1, concurrency=1, env={"PYTHONPATH": str(tmp_path)})

    db.wait_for("select count(*)::int from supervisor.dead_letter where last_error ~ 'making this call'", 6, 60)

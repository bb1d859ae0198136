from itertools import islice

from supervisor import Job, SyncJob, workflow
from supervisor.sqlalchemy import job_session

from models import Order, db

CHUNK = 1000


def count_lines(path: str) -> int:
    with open(path, encoding="utf-8-sig") as lines:
        return sum(1 for _ in lines)


def save_chunk(job: Job, path: str, start: int) -> None:
    with open(path, encoding="utf-8-sig") as lines, job_session(job, db.session):
        db.session.add_all(Order(email=line.strip()) for line in islice(lines, start, start + CHUNK))


@workflow("orders.import")
def import_orders(job: SyncJob, path: str) -> None:
    def chunk(start: int) -> None:
        job.step("save", save_chunk, job, path, start, item=start)

    starts = range(0, job.step("count", count_lines, path), CHUNK)
    job.wait_all([job.spawn("chunk", chunk, start, item=start, limit=4) for start in starts])

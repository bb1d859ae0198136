"""An import that enqueues its next page as its own successor, and then fails once."""

import os
from concurrent.futures import ThreadPoolExecutor

import psycopg

from supervisor import Job, Retry, enqueue, handler


def enqueue_next_page(kind):
    with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"]) as conn:
        enqueue(conn, kind, {"page": 2}, unique_key=kind, on_conflict="replace")


@handler("paging.thread")
def in_thread(job: Job, page: int) -> None:
    if (page, job.attempt) == (1, 1):
        with ThreadPoolExecutor() as pool:
            pool.submit(enqueue_next_page, job.kind).result()
        raise Retry(0)


@handler("paging.direct")
def direct(job: Job, page: int) -> None:
    if (page, job.attempt) == (1, 1):
        enqueue_next_page(job.kind)
        raise Retry(0)

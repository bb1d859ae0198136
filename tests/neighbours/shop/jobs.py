"""The work as handlers: without a Job, with one, and with steps."""

import os

from shop import work
from shop.neighbour import loaded

from supervisor import Job, handler, on_worker_start

if os.environ["LOADED"] == "import":
    loaded()
else:

    @on_worker_start
    async def load() -> None:
        loaded().on_loop()


@handler("plain.bare")
def bare(piece: str) -> None:
    work.do(piece, "bare")


@handler("async.bare")
async def bare_async(piece: str) -> None:
    await work.do_async(piece, "bare")


@handler("plain.job")
def with_job(job: Job, piece: str, form: str) -> None:
    work.do(piece, form, job if form == "steps" else work.NO_JOB)


@handler("async.job")
async def with_job_async(job: Job, piece: str, form: str) -> None:
    await work.do_async(piece, form, job if form == "steps" else work.NO_JOB)

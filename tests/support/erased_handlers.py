"""Handlers that write what they are given through every feature."""

import logging

from supervisor import Backoff, Ended, Job, Unavailable, handler, workflow

_LONG = 40 * 86_400
log = logging.getLogger("erased")


@handler("erased.letter", result_for=3600)
async def letter(job: Job, mark: str, depth: int = 0) -> str:
    log.info("writing to %s", mark)
    if depth:
        await job.gather("copies", [letter.new_job(mark, depth - 1)])
    return mark


@handler("erased.undo")
async def undo(job: Job, ended: Ended) -> None:
    for step in ended.steps:
        await job.undo(step, str, step.value)


@handler("erased.order", when_dead=undo, max_attempts=1, result_for=3600)
async def order(job: Job, mark: str, end: str) -> str:
    async def write() -> str:
        job.stream(mark).write(mark)
        return mark

    log.info("ordering for %s", mark)
    job.progress(0.5, mark)
    job.set_state(mark)
    await job.step(mark, write, item=mark)
    await job.wait_for(mark)
    await job.receive(mark)
    await job.gather("letters", [letter.new_job(mark, 1)])
    if end == "dead":
        raise ValueError(mark)
    if end == "need":
        raise Unavailable("mail", retry_after=3600) from ValueError(mark)
    if end == "jobs":
        await job.gather("later", [letter.at(in_=3600).new_job(mark)])
    return mark


@handler("erased.page", backoff=Backoff(0.01, 0.01))
async def page(job: Job, mark: str, depth: int) -> str:
    async def write() -> str:
        job.stream(mark).write(mark)
        return mark

    log.info("reading for %s", mark)
    if job.token == 1:
        raise ValueError(mark)
    await job.step(mark, write)
    if depth:
        await job.gather(mark, [page.at(unique_key=f"{mark}{job.id}", unique_for=_LONG).new_job(mark, depth - 1)])
    return mark


@workflow("erased.batch")
async def batch(job: Job, mark: str, fails: bool) -> None:
    await job.wait_for(mark)
    await job.receive(mark)
    await job.gather(mark, [page.new_job(mark, 1) for _ in range(2)])
    if fails:
        raise ValueError(mark)

"""A scheduled saga with child jobs, which this tree and the last release can run. Each effect is named by its tick."""

import time

from supervisor import Job, Reject, SyncJob, handler, workflow
from tests.support.handlers import record

PATIENT = {"max_attempts": 100, "max_crashes": 100}


def call(job: Job, what: str, key: str) -> str:
    record(job, f"{what}={key}")
    time.sleep(0.15)
    return what


@handler("derived.part", **PATIENT)
def part(job: Job, what: str) -> str:
    return call(job, what, job.step_key("charge"))


def reserve(job: Job, tick: str) -> str:
    return call(job, f"reserve {tick}", job.step_key())


def reverse(job: Job, result: str) -> None:
    call(job, f"reverse {result}", job.step_key())


@workflow("derived.bill", cron="* * * * * *", compensate={"reserve": reverse, "parts": reverse}, **PATIENT)
def bill(job: SyncJob) -> None:
    tick = job.headers["tick"]
    job.step("reserve", reserve, job, tick)
    job.gather("parts", [part.new_job(f"charge {number} {tick}") for number in range(2)])
    if int(tick[-2]) % 2:
        raise Reject("it is declined")

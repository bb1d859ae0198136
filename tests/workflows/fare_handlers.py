"""Child jobs that finish in different ways, each with a result that its public JSON would change."""

from pydantic import BaseModel, Field

from supervisor import AsyncJob, Job, SyncJob, handler, on_worker_start, workflow
from tests.support.blocks import EMPTY_WRITE


class Fare(BaseModel):
    city_tax: int = Field(0, serialization_alias="cityTax")


@on_worker_start(lazy=True)
def tariff() -> int:
    return 12


def fare(tax: int = tariff.provided) -> Fare:
    return Fare(city_tax=tax)


@workflow("by_step")
def by_step(job: SyncJob) -> Fare:
    return job.step("fare", fare)


@workflow("isolated", isolated=True)
async def isolated(job: AsyncJob) -> Fare:
    return await job.step("fare", fare)


@handler("after_commit")
def after_commit(job: Job) -> Fare:
    with job.transaction() as conn:
        conn.execute(EMPTY_WRITE)
    return fare(12)


@workflow("quote", result_for=600)
async def quote(job: AsyncJob) -> list[int]:
    fares = await job.gather("fares", [by_step.new_job(), isolated.new_job(), after_commit.new_job()])
    return [found.city_tax for found in fares]

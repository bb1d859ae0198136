"""What a later run would get in another form, or would not get at all, stops the job. Nothing is silently different."""

import dataclasses
from datetime import UTC, datetime

import pytest
from pydantic import BaseModel, ConfigDict, Field, SecretStr, computed_field

from supervisor import Job, NewJob, handler
from tests.db.shared import shares_db
from tests.support.blocks import EMPTY_WRITE
from tests.workflows.stage import DAY, db, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


@pytest.mark.parametrize("later", ["ba", "abc"])
def test_child_jobs_in_other_places_stop_the_job(stage, later):
    @handler("unseen.echo")
    def echo(word: str) -> str:
        if later == "ba":  # release 0.3.0 does not store which job is in which place
            stage.conn.execute("update supervisor.step set identity = null")
        return word

    def send(job: Job):
        words = turned(job, "ab", later)
        return dict(
            zip(words, job.gather("all", [NewJob("unseen.echo", {"word": one}) for one in words]), strict=False)
        )

    assert {"ba": "wrong places", "abc": "different arguments"}[later] in stage.play(send).error("step")


class Payment(BaseModel):
    at: datetime = datetime(2030, 1, 1, tzinfo=UTC)
    token: SecretStr | None = None
    note: str = Field("", exclude=True)


class Declined(Payment):
    pass


@dataclasses.dataclass
class Total:
    net: int
    gross: int = dataclasses.field(init=False, default=0)


def taxed():
    total = Total(100)
    total.gross = 121
    return total


@pytest.mark.parametrize(
    ("payment", "total", "said"),
    [
        (Payment(), Total(1), None),
        (Declined(), Total(1), "the value[0] is of type Declined, and would arrive as Payment"),
        (Payment(token="hunter2"), Total(1), "the value[0].token is a secret"),
        (Payment(note="hunter2"), Total(1), "the value[0].note is excluded from serialization"),
        (Payment(), taxed(), "the value[1].gross is excluded from serialization or from __init__"),
    ],
)
def test_a_value_comes_back_as_it_was_or_stops_the_job(stage, payment, total, said):
    def pay() -> tuple[Payment, Total]:
        return payment, total

    def order(job: Job):
        return job.step("pay", pay) == (payment, total)

    stage.play(order)
    if said is None:
        assert stage.result is True
    else:
        assert said in stage.error("step")
        assert "hunter2" not in stage.error("step")


def test_a_model_that_writes_other_fields_than_it_reads_comes_back_whole(stage):
    def find() -> Customer:
        return Customer(user_id=7, mail="ann")

    def order(job: Job):
        customer = job.step("find", find)
        job.sleep("rest", DAY)
        return customer == find()

    assert stage.play(order).result is True


class Customer(BaseModel):
    model_config = ConfigDict(extra="forbid")
    user_id: int = Field(0, serialization_alias="userId")
    email: str = Field(validation_alias="mail")

    @computed_field
    def greeting(self) -> str:
        return f"dear {self.email}"


def test_a_transaction_does_not_end_the_job_beside_a_branch_that_the_handler_waits_for(stage):
    async def order(job: Job):
        async def later():
            await job.sleep("rest", DAY)
            await job.step("ship", stage.do, "ship")

        async def close():
            async with job.transaction() as conn:
                await conn.execute(EMPTY_WRITE)

        await job.wait_all([job.spawn("later", later), job.spawn("close", close)])

    assert "would finish the job" in stage.play(order).error("step")

"""supervisor.testing.survives crashes the child jobs of a workflow, at any depth."""

from contextlib import suppress

import pytest

from supervisor import Cancel, Ended, SyncJob, handler, workflow
from supervisor.errors import JobsFailed
from supervisor.testing import survives
from tests.db.shared import db, shared_dbs, shares_db
from tests.workflows.stage import stage

__all__ = ["db", "shared_dbs", "stage"]
pytestmark = shares_db


def check(stage, job, reset=None):
    return survives(stage.conn, job, state=lambda: sorted(stage.effects), reset=reset or stage.effects.clear)


@pytest.fixture
def bill_all(stage):
    def charge(order: int, is_safe: bool) -> None:
        if not (is_safe and str(order) in stage.effects):
            stage.do(order)

    @workflow("tree.bill")
    def bill(job: SyncJob, order: int, is_safe: bool) -> None:
        job.step(f"charge {order}", charge, order, is_safe)

    @workflow("tree.all")
    def bill_all(job: SyncJob, size: int, depth: int = 0, unsafe: int = -1) -> None:
        bills = [bill.new_job(order, order != unsafe) for order in range(size)]
        job.gather("parts", [bill_all.new_job(size, depth - 1, unsafe)] if depth else bills)

    return bill_all


@pytest.mark.parametrize("depth", [0, 1])
def test_the_one_child_that_charges_twice_is_named(stage, bill_all, depth):
    with pytest.raises(AssertionError, match=r"call of 'charge 2'.*in the child job tree.bill \(number 3 of 4\)"):
        check(stage, bill_all.new_job(4, depth, unsafe=2))


def test_a_larger_fan_out_takes_no_more_trials(stage, bill_all):
    trials = []
    for size in (1, 5):
        deaths = check(stage, bill_all.new_job(size), lambda size=size: (trials.append(size), stage.effects.clear()))
    assert trials.count(1) == trials.count(5)
    assert sum(death.startswith("after the call of") for death in deaths) == 5


def test_the_failure_handler_of_a_child_is_crashed_too(stage):
    @handler("tree.refund")
    def refund(ended: Ended) -> None:
        stage.do("refund")

    @handler("tree.failing", when_dead=refund)
    def failing() -> None:
        raise Cancel("no")

    @workflow("tree.tolerant")
    def tolerant(job: SyncJob) -> None:
        with suppress(JobsFailed):
            job.gather("parts", [failing.new_job()])

    with pytest.raises(AssertionError, match=r"in the failure handler tree\.refund of a child job"):
        check(stage, tolerant.new_job())


def test_a_child_that_must_never_be_repeated_is_not_crashed(stage):
    @handler("tree.transfer", max_attempts=1, max_crashes=0)
    def transfer() -> None:
        stage.do("transfer")

    @workflow("tree.payout")
    def payout(job: SyncJob) -> None:
        job.gather("parts", [transfer.new_job()])

    assert not any("tree.transfer" in death for death in check(stage, payout.new_job()))


def test_a_job_that_is_merely_enqueued_is_not_crashed(stage):
    @handler("tree.mail")
    def mail() -> None:
        stage.do("mail")

    def send() -> None:
        mail.at(unique_key="mail", unique_for=60).enqueue(stage.conn)

    @workflow("tree.sender")
    def sender(job: SyncJob) -> None:
        job.step("send", send)
        job.sleep("pause", 60)

    assert not any("tree.mail" in death for death in check(stage, sender.new_job()))
    assert stage.effects == ["mail"]

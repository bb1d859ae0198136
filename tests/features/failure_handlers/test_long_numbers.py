"""Whatever reads a stored payload and writes it again keeps the digits that a Decimal parameter gets."""

from decimal import Decimal

import pytest

from supervisor import Reject, SyncJob, correct_job, enqueue, workflow
from supervisor.testing import drain
from tests.support.encryption_keys import encrypt
from tests.support.registry import own_registry  # noqa: F401

AMOUNT = "1.000000000000000001"


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_a_compensation_gets_the_amount_of_its_workflow_also_after_an_edit(db, monkeypatch, is_encrypted):
    if is_encrypted:
        encrypt(monkeypatch)
    charged, refunded = [], []

    def charge(amount: Decimal) -> int:
        charged.append(amount)
        return 7

    def refund(receipt: int, amount: Decimal) -> None:
        refunded.append(amount)

    @workflow("pay", compensate={"charge": refund})
    def pay(job: SyncJob, amount: Decimal, note: str) -> None:
        job.step("charge", charge, amount)
        raise Reject(note)

    conn = db.connect()
    job = enqueue(conn, "pay", f'{{"amount": {AMOUNT}, "note": "old"}}')
    correct_job(conn, job, {"note": "new"})
    drain(conn)

    assert charged == refunded == [Decimal(AMOUNT)]

"""A test can replace the function of a step with any kind of mock, and replays see the same results."""

import subprocess
import sys
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from unittest import mock

import pytest
from asgiref.sync import sync_to_async

from supervisor import AsyncJob, SyncJob, workflow
from supervisor.testing import drain, run
from tests.db.shared import shares_db
from tests.support.page_programs import blocks, environment
from tests.support.pages import examples

pytestmark = shares_db


@dataclass
class Payment:
    total: Decimal


PAID = [Payment(Decimal("1.50"))]


def charge(order) -> list[Payment]:
    raise ConnectionError


async def charge_async(order) -> list[Payment]:
    raise ConnectionError


def charge_quoted(order) -> "list[Payment]":  # noqa: UP037
    raise ConnectionError


def untyped(order):
    raise ConnectionError


class Bank:
    def charge(self, order) -> list[Payment]:
        raise ConnectionError


CALLS = [
    ("charge", lambda job: job.step("charge", charge, 7)),
    ("charge", lambda job: job.step("charge", partial(charge, order=7))),
    ("charge", lambda job: job.step("charge", sync_to_async(charge), 7)),
    ("charge", lambda job: job.step_transaction("charge", charge)),
    ("charge_async", lambda job: job.step("charge", charge_async, 7)),
    ("charge_async", lambda job: job.step_transaction("charge", charge_async)),
    ("charge_quoted", lambda job: job.step("charge", charge_quoted, 7)),
    ("Bank.charge", lambda job: job.step("charge", Bank().charge, 7)),
]


@pytest.mark.parametrize("options", [{}, {"autospec": True}], ids=str)
@pytest.mark.parametrize(("name", "call"), CALLS)
def test_each_replay_gets_the_result_of_a_mock_also_after_the_patch_has_ended(db, name, call, options):
    got, conn = [], db.connect()

    @workflow("mocks.order")
    async def order(job: AsyncJob) -> None:
        got.append(await call(job))
        await job.sleep("rest", 100)
        await job.sleep("rest", 1000)

    order.enqueue(conn)
    with mock.patch(f"{__name__}.{name}", return_value=PAID, **options) as fake:
        assert [ran.error for ran in drain(conn, ahead=200)] == [None, None]
    assert [ran.status for ran in drain(conn, ahead=2000)] == ["done"]
    assert (got, fake.call_count) == ([PAID] * 3, 1)


def result_from(function):
    got = []

    @workflow("mocks.once")
    def once(job: SyncJob) -> None:
        got.append(job.step("charge", function, 7))

    ran = run(once)
    return got[0] if got else ran.error


@pytest.mark.parametrize("fake", [mock.Mock(), mock.MagicMock(), mock.AsyncMock(), mock.create_autospec(charge)])
def test_a_mock_needs_no_return_value(fake):
    assert result_from(fake) is fake.return_value


def test_a_mock_with_a_spec_keeps_the_type_of_its_result():
    assert result_from(mock.Mock(spec=charge, return_value=PAID)) == PAID


@pytest.mark.parametrize("value", [None, "unused"])
def test_plain_json_is_accepted_for_any_declared_type(value):
    assert result_from(mock.create_autospec(charge, return_value=value)) == value


@pytest.mark.parametrize("fake", [mock.create_autospec(untyped, return_value=PAID), mock.Mock(return_value=Bank())])
def test_a_result_that_no_worker_could_store_is_still_refused(fake):
    assert "cannot be stored" in result_from(fake)


def test_the_example_of_the_manual(tmp_path):
    blocks("workflows.md", tmp_path)
    [example] = examples("testing.md", __file__)
    script = f"{example.code}\ntest_the_order_is_charged()"
    subprocess.run([sys.executable, "-c", script], env=environment(tmp_path), check=True)

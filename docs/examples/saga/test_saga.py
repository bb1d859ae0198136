"""Tests every outcome of an order, and that a crash at any point does not change it."""

import os
import shutil
from datetime import timedelta

import psycopg
import pytest
from fastapi.testclient import TestClient
from supervisor import Cancel
from supervisor.testing import drain, survives

import bank
from jobs import fulfil

STATE = "select status, stock from orders, products"


def run_jobs(url: str, days: int = 0) -> tuple[str, int, list[int]]:
    """Run the due jobs. Return the order's status, the stock, and the amounts booked at the bank."""
    with psycopg.connect(url) as conn:
        drain(conn, ahead=timedelta(days=days))
        [(status, stock)] = conn.execute(STATE).fetchall()
    return status, stock, bank.amounts(1)


def test_an_approved_order_is_shipped(client: TestClient, supervisor_db: str) -> None:
    client.post("/orders", params={"count": 2})
    assert run_jobs(supervisor_db) == ("reserved", 98, [60])

    client.post("/orders/1/decision", params={"approved": True})
    assert run_jobs(supervisor_db) == ("shipped", 98, [60])
    assert client.get("/orders/1").json()["documents"] == "label-1.pdf invoice-1.pdf"
    assert client.post("/orders/1/cancel").status_code == 409


@pytest.mark.parametrize("request_", ["decision?approved=false", "cancel"])
def test_a_rejected_or_cancelled_order_is_refunded(client: TestClient, supervisor_db: str, request_: str) -> None:
    client.post("/orders", params={"count": 2})
    run_jobs(supervisor_db)

    client.post(f"/orders/1/{request_}")
    assert run_jobs(supervisor_db) == ("cancelled", 100, [60, -60])


def test_an_order_without_a_decision_is_refunded_after_three_days(client: TestClient, supervisor_db: str) -> None:
    client.post("/orders", params={"count": 2})
    assert run_jobs(supervisor_db, days=4) == ("cancelled", 100, [60, -60])


def test_a_failed_step_is_refunded(client: TestClient, supervisor_db: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def broken_render(document: str, order_id: int) -> str:
        raise Cancel("invalid address")

    monkeypatch.setattr("jobs.render", broken_render)
    client.post("/orders", params={"count": 2})
    client.post("/orders/1/decision", params={"approved": True})
    assert run_jobs(supervisor_db) == ("cancelled", 100, [60, -60])


@pytest.mark.parametrize("count", [51, 101])
def test_an_order_that_fails_early_is_never_charged(client: TestClient, supervisor_db: str, count: int) -> None:
    client.post("/orders", params={"count": count})
    assert run_jobs(supervisor_db) == ("cancelled", 100, [])


@pytest.mark.parametrize("approved", [True, False])
def test_a_crash_changes_nothing(client: TestClient, supervisor_db: str, approved: bool) -> None:
    with psycopg.connect(supervisor_db) as conn:
        conn.execute("insert into orders (id, product, count, status) values (1, 'lamp', 2, 'new')")
        survives(
            conn,
            fulfil.new_job(order_id=1),
            signals={"approval:1": approved},
            reset=lambda: shutil.rmtree(os.environ["BANK_FOLDER"], ignore_errors=True),
            state=lambda: (conn.execute(STATE).fetchall(), bank.amounts(1)),
        )

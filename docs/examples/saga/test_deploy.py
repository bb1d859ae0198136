"""Tests a deploy with real workers: version 1 starts an order, and version 2 finishes it."""

import subprocess
import sys
import time
from collections.abc import Callable

import psycopg
from fastapi.testclient import TestClient
from supervisor import supervisor_service

import bank


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "timed out waiting for the workflow"
        time.sleep(0.05)


def test_an_order_survives_a_deploy(client: TestClient, supervisor_db: str) -> None:
    client.post("/orders", params={"count": 60})  # version 2 would reject this order as fraud
    with psycopg.connect(supervisor_db, autocommit=True) as conn, supervisor_service(handlers="jobs_v1"):
        wait_until(lambda: conn.execute("select 1 from supervisor.jobs where waits_for = 'signal'").fetchone())

    subprocess.run([sys.executable, "-m", "supervisor", "check", "--handlers", "jobs"], check=True)

    with supervisor_service(handlers="jobs"):
        client.post("/orders/1/decision", params={"approved": True})
        wait_until(lambda: client.get("/orders/1").json()["status"] == "shipped")
    assert bank.amounts(1) == [1800]

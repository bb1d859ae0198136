"""Tests the application as it runs in production, with a real supervisor started by the lifespan."""

import time

import pytest
from fastapi.testclient import TestClient

from app import app


def test_the_service_confirms_an_order(supervisor_db: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", supervisor_db)
    with TestClient(app) as client:
        order_id = client.post("/orders", params={"email": "ann@example.org"}).json()["id"]
        deadline = time.monotonic() + 20
        while client.get(f"/orders/{order_id}").json()["status"] != "confirmed":
            assert time.monotonic() < deadline, "the job has not run"
            time.sleep(0.05)

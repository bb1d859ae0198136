from datetime import timedelta

import psycopg
import pytest
from fastapi.testclient import TestClient
from supervisor.testing import drain

from app import app


def test_a_refund_that_nobody_approves_is_not_made(supervisor_db: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", supervisor_db)
    monkeypatch.setenv("SUPERVISOR_APPLICATION_SERVICE", "off")
    with TestClient(app) as client:
        chat = client.post("/chats").json()["id"]
        client.post(f"/chats/{chat}/messages", json={"text": "Refund order 7"}).raise_for_status()

        with psycopg.connect(supervisor_db) as conn:
            *_, last = drain(conn, ahead=timedelta(days=3))
            assert last.status == "done", last.error
            assert conn.execute("select * from refund").fetchall() == []

        assert "The refund of order 7 was not approved." in client.get(f"/chats/{chat}/events").text
        assert client.post(f"/chats/{chat}/messages", json={"text": "Hello?"}).status_code == 409

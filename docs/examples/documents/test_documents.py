from collections.abc import Iterator
from datetime import timedelta

import psycopg
import pytest
from fastapi.testclient import TestClient
from supervisor import list_jobs
from supervisor.testing import drain

from app import app

BILLED = "select document from invoice_line order by document"


@pytest.fixture
def client(supervisor_db: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[TestClient]:
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", supervisor_db)
    monkeypatch.setenv("SUPERVISOR_APPLICATION_SERVICE", "off")
    with TestClient(app) as client:
        yield client


@pytest.fixture
def conn(supervisor_db: str) -> Iterator[psycopg.Connection]:
    with psycopg.connect(supervisor_db, autocommit=True) as conn:
        yield conn


def test_a_review_repeats_only_the_failed_documents(client: TestClient, conn: psycopg.Connection) -> None:
    client.put("/acme/batches/17", json=["blurry", "scan", "torn"]).raise_for_status()
    drain(conn)
    assert client.get("/acme/batches/17").json()["state"] == {
        "stage": "review",
        "turn": 1,
        "unread": ["blurry", "torn"],
    }
    assert (client.get("/acme/reviews").json(), client.get("/globex/reviews").json()) == ([17], [])

    for _ in range(2):  # a double click does not answer the next review
        client.post("/acme/batches/17/reviews/1", json={"repeat": True}).raise_for_status()
    assert [ran.kind for ran in drain(conn)].count("document.read") == 2
    assert client.post("/acme/batches/17/reviews/2", json={"repeat": "maybe"}).status_code == 422
    client.post("/acme/batches/17/reviews/2", json={"repeat": False}).raise_for_status()
    drain(conn)

    state = {"stage": "billed", "unread": ["torn"]}
    assert client.get("/acme/batches/17").json() == {"status": "done", "state": state, "read": 2, "total": 3}
    assert client.post("/acme/batches/17/reviews/2", json={"repeat": True}).status_code == 409
    client.put("/acme/batches/17", json=["scan"]).raise_for_status()
    assert drain(conn) == []
    assert conn.execute(BILLED).fetchall() == [("blurry",), ("scan",)]


def test_a_batch_that_nobody_reviews_is_billed_after_the_deadline(client: TestClient, conn: psycopg.Connection) -> None:
    client.put("/acme/batches/17", json=["blurry", "scan"]).raise_for_status()
    drain(conn, ahead=timedelta(days=3))
    assert conn.execute(BILLED).fetchall() == [("scan",)]


def test_erasing_a_tenant_leaves_the_others(client: TestClient, conn: psycopg.Connection) -> None:
    for path, document in (("acme/batches/1", "scan"), ("acme/batches/2", "torn"), ("globex/batches/2", "blurry")):
        client.put(f"/{path}", json=[document]).raise_for_status()
    drain(conn)

    client.delete("/acme").raise_for_status()

    assert [job.tags for job in list_jobs(conn)] == [("tenant:globex",)] * 2
    assert [client.get(f"/acme/batches/{batch}").status_code for batch in (1, 2)] == [404, 404]
    assert client.post("/acme/batches/2/reviews/1", json={"repeat": True}).status_code == 409
    assert conn.execute(BILLED).fetchall() == []

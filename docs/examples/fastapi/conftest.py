from collections.abc import Iterator

import pytest
from fastapi.testclient import TestClient

from app import app

pytest_plugins = ["supervisor.testing.pytest"]


@pytest.fixture
def client(supervisor_db: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[TestClient]:
    """A client for the application, with a fresh database and no supervisor."""
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", supervisor_db)
    monkeypatch.setenv("SUPERVISOR_APPLICATION_SERVICE", "off")
    with TestClient(app) as client:
        yield client

from collections.abc import Iterator
from pathlib import Path

import pytest
from fastapi.testclient import TestClient

from app import app

pytest_plugins = ["supervisor.testing.pytest"]


@pytest.fixture
def client(supervisor_db: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[TestClient]:
    """The application with a fresh database and bank. It starts no supervisor, so each test runs the jobs."""
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", supervisor_db)
    monkeypatch.setenv("BANK_FOLDER", str(tmp_path / "bank"))
    with monkeypatch.context() as starting:
        starting.setenv("SUPERVISOR_APPLICATION_SERVICE", "off")
        with TestClient(app) as client:
            starting.undo()
            yield client

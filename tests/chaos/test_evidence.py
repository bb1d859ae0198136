"""A chaos run that is not clean can be examined afterwards."""

import json
import subprocess

import pytest

from tests.chaos import run as chaos
from tests.chaos.checker import check


@pytest.mark.slow
@pytest.mark.pg("18")
@pytest.mark.timeout(400)
def test_a_run_that_is_not_clean_keeps_its_logs_and_a_dump_that_can_be_restored(blank_db, tmp_path, monkeypatch):
    def check_after_losing_the_history(db):
        db.execute("delete from supervisor.history")
        return check(db)

    monkeypatch.setattr(chaos, "check", check_after_losing_the_history)

    report = chaos.run(seed=1, seconds=1, per_s=20, only="kill_worker", least_kinds=1, least_jobs=20, keep_in=tmp_path)

    assert not report.verdict.clean
    [kept] = tmp_path.iterdir()
    assert json.loads((kept / "faults.json").read_text()) == report.record
    assert "supervisor.ready" in (kept / "node1-0.log").read_text()
    assert "ready to accept connections" in (kept / "postgres.log").read_text()
    psql = [blank_db.server.program("psql"), "-Xq", "-v", "ON_ERROR_STOP=1", "-f", kept / "database.sql"]
    subprocess.run([*psql, blank_db.conninfo], check=True, capture_output=True)
    assert blank_db.value("select count(*) from chaos_asked") >= 20

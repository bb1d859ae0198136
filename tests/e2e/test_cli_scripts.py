"""What scripts rely on: current counts, and a message about the jobs that a command skips."""

from pathlib import Path

import pytest

from supervisor.core.db.queries import figures
from tests.support.cli import Cli
from tests.support.database import Database
from tests.support.jobs import enqueue


@pytest.fixture
def cli(db: Database, tmp_path: Path) -> Cli:
    return Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)


async def test_status_counts_for_a_script_unless_it_asks_for_cached_counts(db, cli, monkeypatch):
    monkeypatch.setattr(figures, "COSTLY_ROWS", 0)
    enqueue(db, "k")
    db.execute("select supervisor.discover()")
    async with await db.aconnect() as conn:
        await figures.DEPTHS.update_cache(conn, db.schema, await figures.DEPTHS.count(conn, db.schema), 600)
    enqueue(db, "k")
    assert [cli("status", "--json", *more).document["queues"][0]["due"] for more in ([], ["--cached"])] == [2, 1]


def test_a_cancel_says_which_jobs_it_skips(db, cli):
    db.execute("""select supervisor.declare_follow_ups('{"sync": {"parameter": "ended", "job": {"kind": "undo"}}}')""")
    db.execute("select supervisor.cancel_job(%s)", [enqueue(db, "sync", count=2)])
    for how in ("--dry-run", "--yes"):
        assert "skipping 2 failure handler jobs" in cli("jobs", "cancel", "--queue", "default", how).err
    assert "skipping" not in cli("jobs", "cancel", "--kind", "undo", "--yes").err
    enqueue(db, "k", count=2, ordering_key="one")
    assert "skipping 2 waiting jobs" in cli("jobs", "cancel", "--status", "scheduled", "--yes").err


def test_a_mistyped_command_shows_the_right_form(db, cli):
    assert "Did you mean 'jobs retry'?" in cli("retry", "5").err
    assert "as in `supervisor jobs retry 42`" in cli("jobs", "retry").err
    assert """such as '{"user_id": 7}'""" in cli("enqueue", "hello", "user_id=7").err
    assert "only dead and cancelled jobs can be retried" in cli("jobs", "retry", "5").err

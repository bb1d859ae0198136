"""An operator pauses one kind while supervisors run."""

from collections.abc import Callable
from pathlib import Path

from supervisor.kinds import pause_kind
from tests.support.cli import Cli
from tests.support.database import Database
from tests.support.jobs import enqueue, enqueue_all, wait_done
from tests.support.service import Service
from tests.support.sizes import within
from tests.support.waiting import DEADLINE_S, wait_slowly, wait_until

PARKED = "select count(*) from supervisor.jobs where waits_for = 'resume'"


def test_other_kinds_run_and_each_paused_job_runs_once_after_the_resume(
    db: Database, service: Callable[..., Service], tmp_path: Path
) -> None:
    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)
    assert cli("kinds", "paused").out == "no kind is paused\n"
    assert "no running supervisor has a handler" in cli("kinds", "pause", "t.effect", "--by", "ann").out
    assert "spelling" not in cli("kinds", "pause", "t.effect", "--by", "ann").out
    ids = enqueue_all(db, [{"kind": "t.effect"}] * 20)
    enqueue(db, "t.noop")
    one = service(processes=1, health_port="auto", watch_every_s=0.5)
    wait_done(db, 1)
    ids += enqueue(db, "t.effect")
    db.wait_for(PARKED, 21)
    assert cli("kinds", "pause", "t.effect").out == "t.effect was paused already\n"
    assert cli("kinds", "paused", "--json").document["paused_kinds"][0]["waiting"] == 21
    cli("kinds", "resume", "t.effect", "--dry-run")
    assert "Kind t.effect was paused by ann" in cli("status").out
    assert "supervisor kinds paused" in cli("jobs", "show", str(ids[0])).out
    wait_slowly(lambda: one.metric("supervisor_kind_paused_seconds", kind="t.effect") > 0, 30, "the pause is shown")
    assert db.value("select sum(claims) from supervisor.job") == 0
    assert cli("kinds", "resume", "t.effect").out == "t.effect is resumed\n"
    wait_done(db, 22)
    assert db.effects("done") == dict.fromkeys(ids, 1)


def test_a_running_job_finishes_and_prefetched_jobs_are_released(
    db: Database, service: Callable[..., Service], tmp_path: Path
) -> None:
    enqueue_all(db, [{"kind": "t.wait", "payload": {"file": str(tmp_path / "go")}}] * 4)
    conn = db.connect()  # in advance: after half a second, the worker releases its backlog even without a pause
    one = service(processes=1, concurrency=1, prefetch=3, health_port="auto")
    db.wait_for("select count(*) from supervisor.job where claims > 0", 4)
    wait_until(lambda: db.effects("start"), 30, "the first job has started")
    pause_kind(conn, "t.wait")
    db.wait_for(PARKED, 3, within(1.5, busy_s=DEADLINE_S))
    wait_slowly(lambda: one.metric("supervisor_released_total", reason="paused") == 3, 30, "the pause released them")
    (tmp_path / "go").touch()
    wait_done(db, 1)
    assert len(db.effects("start")) == 1

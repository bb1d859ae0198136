"""A real Prometheus alerts on single events of a supervisor that it has never scraped."""

from collections.abc import Callable
from pathlib import Path

import psycopg

from supervisor.core.db.queries import run_stats
from supervisor.service.parent.reporting.database_metrics import recent_event_gauges
from tests.observe.rules import RULES
from tests.support.database import Database
from tests.support.jobs import enqueue, wait_done
from tests.support.prometheus import Prometheus
from tests.support.queue import Holder, expire, pruning, reap
from tests.support.service import Service
from tests.support.waiting import wait_slowly


def test_the_next_supervisor_reports_what_the_last_one_saw(
    db: Database, service: Callable[..., Service], tmp_path: Path
) -> None:
    enqueue(db, "t.noop")
    lost = Holder(db)
    lost.claim()
    expire(db, lost.session)
    reap(lost.conn)
    old = service(name="old", processes=1, drain_timeout_s=0.2, retry_base_s=0.01, watch_every_s=600)
    wait_done(db, 1)
    enqueue(db, "t.exit", max_crashes=1)
    db.wait_for("select count(*) from supervisor.dead_letter", 1)
    enqueue(db, "t.nobody_knows")
    db.wait_for("select count(unknown_since) from supervisor.job", 1)
    [long] = enqueue(db, "t.wait", {"file": str(tmp_path / "never")})
    wait_slowly(lambda: long in db.effects("start"), 30, "the long job has started")
    old.stop()

    new = service(name="new", processes=1, queues="unused")
    wanted = {
        ("SupervisorReaperActive", None, "firing"),
        ("SupervisorWorkersCrash", "old", "firing"),
        ("SupervisorJobsDead", "t.exit", "firing"),
        ("SupervisorUnknownKinds", None, "pending"),
        ("SupervisorJobsInterrupted", "t.wait", "pending"),
    }
    rules = tmp_path / "rules.yml"
    rules.write_text(RULES.read_text().replace("offset 1m", "offset 1s"))
    with Prometheus(new.health_port, rules) as prometheus:

        def raised() -> set[tuple[str, str | None, str]]:
            found = [one["metric"] for one in prometheus.query("ALERTS")]
            return {(one["alertname"], one.get("kind", one.get("instance")), one["alertstate"]) for one in found}

        wait_slowly(lambda: wanted <= raised(), 60, "each event raises its alert")
    for event in ("reaped", "crashes", "dead_jobs", "interruptions"):
        assert new.metric(f"supervisor_recent_{event}") == 1, event


async def test_counts_add_up_in_few_series_and_expire(db: Database) -> None:
    async with await psycopg.AsyncConnection.connect(db.conninfo, autocommit=True) as conn:

        async def after(minutes: int) -> dict[str, tuple[int, float]]:
            db.execute(f"update supervisor.rare_event set minute = minute - interval '{minutes} min'")
            gauges = recent_event_gauges(await run_stats.recent_events(conn, "supervisor"))
            return {name: (len(one), sum(one.values())) for name, one in gauges.items() if any(one.values())}

        counts = {("interruptions", "k"): 2, ("log_lines_dropped", ""): 1, ("leases_lost", ""): 1, ("future", ""): 1}
        for number in range(60):
            await run_stats.add_rare_events(conn, "supervisor", f"pod-{number}", counts)
        interruptions = {"recent_interruptions": (2, 120)}
        assert await after(0) == {**interruptions, "recent_log_lines_dropped": (51, 60), "recent_leases_lost": (1, 60)}
        assert await after(12) == interruptions
        assert await after(120) == {}
    db.rows(pruning(limit=1000))
    assert db.value("select count(*) from supervisor.rare_event") == 0

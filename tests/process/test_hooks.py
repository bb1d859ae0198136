"""Hooks of an application in real workers: from the start to the stop, and starts that fail, hang or block."""

from collections.abc import Callable
from pathlib import Path

from supervisor.core.runtime import exit_codes
from tests.support import proc
from tests.support.database import Database
from tests.support.jobs import enqueue, wait_done
from tests.support.service import Service
from tests.support.sizes import within
from tests.support.waiting import wait_until

HANDLERS = "tests.process.hook_handlers"


def test_hooks_run_in_each_worker_around_each_run_and_at_the_stop(
    db: Database, service: Callable[..., Service], tmp_path: Path
) -> None:
    one = service(processes=2, handlers=HANDLERS, env={"HOOKS": str(tmp_path / "none")})
    for kind in ("h.async", "h.plain", "h.fail", "h.fail_plain"):
        enqueue(db, kind)
    wait_done(db, 2)
    db.wait_for(f"select count(*)::int from {db.schema}.dead_letter", 2)
    assert one.stop() == exit_codes.OK
    notes = db.rows("select kind, attempt, note from effects where kind <> 'hook' order by kind, attempt")
    told = "eu, outer, inner here, model here"
    assert notes == [
        ("h.async", 1, told),
        ("h.fail", 1, "report ValueError('as it was told')"),
        ("h.fail", 2, "report ValueError('as it was told')"),
        ("h.fail_plain", 2, "report ValueError('as it was told')"),
        ("h.fail_plain", 3, "report ValueError('as it was told')"),
        ("h.plain", 1, told),
    ]
    stops = db.rows("select string_agg(note, ', ' order by at) from effects where kind = 'hook' group by pid")
    assert stops == [("bye model here, pool closes",)] * 2


def test_a_start_hook_that_fails_hangs_or_blocks_is_named_and_stops_nothing(db: Database, tmp_path: Path) -> None:
    orders = tmp_path / "orders"
    orders.write_text("fail")
    with Service(db, processes=1, handlers=HANDLERS, env={"HOOKS": str(orders)}, restart_backoff_s=0.1) as one:
        failed = one.wait_event("hook.failed")
        assert (failed["hook"], failed["at"]) == (f"{HANDLERS}.pool", "start")
        assert "the pool does not open" in failed["traceback"]
        exited = one.wait_event("worker.exited")
        orders.write_text("hang")
        assert f"the start hook {HANDLERS}.pool raised ConnectionError: the pool does not open" in exited["why"]

        over = one.wait_event("worker.overdue")
        assert (over["reason"], over["limit_s"]) == (
            f"it never became ready: its start hook {HANDLERS}.pool has not returned",
            2,
        )
        db.wait_for("select count(*)::int from supervisor.waiting", 1)  # so the very first job sends a notification
        orders.write_text("none")
        one.wait_ready()
        enqueue(db, "h.async")
        wait_done(db, 1)

        orders.write_text("block")
        proc.kill(one.worker_pids()[0])
        wait_until((tmp_path / "blocked").exists, 20, "the next worker blocks in its start hook")
        assert one.stop(deadline_s=within(5, busy_s=20)) == exit_codes.OK  # sooner than the drain timeout
        assert one.events("worker.failed") == []

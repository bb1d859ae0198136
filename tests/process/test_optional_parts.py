"""A service whose settings leave parts of it without work runs jobs all the same."""

from collections.abc import Callable

from supervisor.core.runtime import exit_codes
from tests.support.database import Database
from tests.support.jobs import enqueue, wait_done
from tests.support.service import Service

Start = Callable[..., Service]


def test_a_service_without_its_optional_parts_runs_jobs(db: Database, service: Start) -> None:
    """Zero turns each of these off (docs/reference/settings.md). The service runs until it is stopped."""
    one = service(
        processes=1,
        vacuum_rows=0,
        rebuild_indexes_mb=0,
        wake=False,
        ageing_s=0,
        keep_history_days=1,
        health_port="off",
        log_level="debug",
    )
    one.wait_event("parent.part_rests", part="vacuum")
    enqueue(db, "t.effect", count=5)
    wait_done(db, 5)
    assert one.events("supervisor.stopped") == []
    assert one.stop() == exit_codes.OK

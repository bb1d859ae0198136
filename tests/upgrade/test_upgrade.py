"""Nothing of the old release is lost or done twice while both run, and going back works or is refused."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from supervisor import delete_jobs
from supervisor.core.db.schema import roles
from supervisor.core.db.schema.migrate import known_version, migrate
from supervisor.core.runtime import exit_codes
from tests.support.database import EFFECTS, Database
from tests.support.jobs import end_sleep, enqueue
from tests.support.queue import Holder
from tests.support.service import ROOT, Service
from tests.support.sizes import FULL
from tests.support.waiting import wait_until
from tests.upgrade import releases

BOTH_RUN_S = 120.0 if FULL else 2.0
PAUSE_S = 0.02 if FULL else 0.05
KNOWN = known_version()
HANDLERS = "tests.support.handlers,tests.upgrade.durable_handlers"
STEPS = ["begin", "after the sleep", "after the signal", "after the jobs"]
# Log events with these endings report errors that repeat.
_LOOPS = ("refused", "failed", "part_ended", "unreachable", "delayed")

Start = Callable[..., Service]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Start services of any release; all are gone when the test ends."""
    started: list[Service] = []

    def one(db: Database, release: releases.Release, **options: Any) -> Service:
        options = {"processes": 1, "run_dir": tmp_path / f"run-{len(started)}", "retry_base_s": 0.05, **options}
        fresh = Service(db, handlers=HANDLERS, root=release.root, name=f"s{len(started)}", **options)
        started.append(fresh)
        fresh.start()
        return fresh

    yield one
    for service in reversed(started):
        service.close()


def everything(db: Database) -> list[Any]:
    """The schema: tables, columns, functions with their text, what was applied."""
    return db.rows(
        "select attrelid::regclass::text, attname::text, atttypid::regtype::text from pg_attribute"
        " where attrelid in (select oid from pg_class where relnamespace = 'supervisor'::regnamespace) and attnum > 0"
        " union all select 'function', oid::regprocedure::text, md5(prosrc) from pg_proc"
        " where pronamespace = 'supervisor'::regnamespace"
        " union all select 'migration', version::text, concat(name, applied_at, functions) from supervisor.migration"
        " order by 1, 2, 3"
    )


def trouble(service: Service) -> list[Any]:
    # Some jobs fail on purpose.
    said = [event for event in service.log if event["event"] not in ("job.failed", "job.dead")]
    return [event for event in said if event["event"].endswith(_LOOPS) or event.get("level") == "error"]


def wait_in(db: Database, order: int, kind: str) -> None:
    """Wait until a job of many steps has left its worker for a wait of this kind."""
    waits = (
        "select s.kind::text from supervisor.step s join supervisor.job j on j.id = s.job_id"
        " where j.id = %s and s.state = 'waiting' and j.lease is null"
    )
    db.wait_for(waits, kind, 30, [order])


def steps_run(db: Database, order: int) -> list[str]:
    return [note for (note,) in db.rows("select note from effects where job_id = %s order by at", [order])]


def ids_of_parts(db: Database) -> list[int]:
    return [part for (part,) in db.rows("select id from supervisor.jobs where kind = 'up.part'")]


@pytest.mark.timeout(600 if FULL else 120)
def test_both_releases_enqueue_and_run_during_a_migration(
    blank_db: Database, old: releases.Release, start: Start, tmp_path: Path
) -> None:
    db = blank_db
    db.execute(EFFECTS)
    new = releases.newer()
    print(f"old: {old.what}; new: {new.what}")
    assert old.command(db, "migrate").returncode == 0
    older = [start(db, old), start(db, old)]
    for service in older:
        service.wait_ready()

    # Every state there is, by the old release.
    done = enqueue(db, "t.effect", count=20)
    [dead] = enqueue(db, "t.fail", max_attempts=1)
    [cancelled, later] = enqueue(db, "t.effect", count=2, delay=3600.0)
    again = enqueue(db, "t.fail", {"times": 2}, count=5)
    end = tmp_path / "end"
    running = enqueue(db, "t.wait", {"file": str(end)}, count=4)  # they run while the schema changes
    [strange] = enqueue(db, "release.nine.only")
    orders = enqueue(db, "up.order", {"signal": "go"}, count=4)  # they wait while the schema changes
    assert old.command(db, "jobs", "cancel", str(cancelled)).returncode == 0
    db.wait_for("select count(*)::int from effects where note = 'start'", 4)
    db.wait_for("select status from supervisor.jobs where id = %s", "dead", params=[dead])
    for order in orders:
        wait_in(db, order, "signal")

    producers = [
        old.producer(db, "t.effect", BOTH_RUN_S + 1, PAUSE_S),
        new.producer(db, "t.effect_sync", BOTH_RUN_S, PAUSE_S),
    ]
    db.wait_for("select count(*) > 50 from effects", True)
    migrated = new.command(db, "migrate")
    assert migrated.returncode == 0, migrated.stderr
    assert f"from version {old.schema_version} to {KNOWN + 1}" in migrated.stdout
    end.touch()
    newer = [start(db, new), start(db, new)]
    for service in newer:
        service.wait_ready()
    db.execute("select supervisor.signal('go')")
    orders += enqueue(db, "up.order", {"signal": "go"}, count=4)
    running += enqueue(db, "t.sleep", {"seconds": 0.3}, count=400)  # more than all but the last can hold
    added: list[int] = []
    for producer in producers:
        said, _ = producer.communicate(timeout=BOTH_RUN_S + 30)
        assert producer.returncode == 0
        added += [int(word) for word in said.split()]
    assert len(added) > 100 * BOTH_RUN_S / 3

    db.wait_for("select count(*)::int from supervisor.history where id = any(%s)", len(orders), 30, [orders])
    assert [steps_run(db, order) for order in orders] == [STEPS] * len(orders)
    parts = ids_of_parts(db)
    assert len(parts) == 3 * len(orders)
    wanted = {*done, *again, *running, *added, *parts}
    db.wait_for("select count(*)::int from supervisor.history", len(wanted) + len(orders), 30)
    assert db.effects("done") == dict.fromkeys(wanted, 1), "each once"
    assert db.effects("failed") == {dead: 1, **dict.fromkeys(again, 2)}
    left = {dead: "dead", cancelled: "cancelled", later: "queued", strange: "queued"}
    not_done = "select id, status from supervisor.jobs where status <> 'done'"
    # Workers claim the job of the unknown kind now and then, and give it back.
    wait_until(lambda: dict(db.rows(not_done)) == left, 20, f"these jobs are left: {left}")
    assert db.value("select sum(crashes)::int from supervisor.jobs") == 0
    # The job of an unknown kind shows why it waits.
    assert "release.nine.only" in db.value("select last_error from supervisor.jobs where id = %s", [strange])
    for service in (*older, *newer):
        assert trouble(service) == []
        assert service.events("worker.exited") == []
        took_part = db.value("select count(*) from effects where pid = any(%s)", [service.worker_pids()])
        assert took_part > 0, service.tail()

    # An old one that is started only now says so, and works.
    late = start(db, old)
    late.wait_ready()
    said_newer = late.wait_event("schema.newer")
    assert str(KNOWN + 1) in said_newer["reason"]
    for service in (*older, *newer):
        assert service.stop() == exit_codes.OK
    [last] = enqueue(db, "t.effect")
    db.wait_for("select status from supervisor.jobs where id = %s", "done", params=[last])
    assert late.stop() == exit_codes.OK
    assert trouble(late) == []


@pytest.mark.slow
@pytest.mark.parametrize("begun_by", ["the published release", "this tree"])
def test_jobs_that_one_release_began_go_on_in_the_other_and_repeat_no_step(
    blank_db: Database, old: releases.Release, start: Start, begun_by: str
) -> None:
    """An upgrade and a way back. At the change, one job sleeps, one waits for a signal, and one for other jobs."""
    db = blank_db
    db.execute(EFFECTS)
    new = releases.Release(ROOT, "this tree")
    one, other = (new, old) if begun_by == "this tree" else (old, new)
    assert one.command(db, "migrate").returncode == 0
    assert one.command(db, "queues", "pause", "parts").returncode == 0
    assert one.command(db, "signal", "early", '"yes"').returncode == 0
    [sleeping] = enqueue(db, "up.order", {"signal": "early", "sleep_s": 3600})
    [asking] = enqueue(db, "up.order", {"signal": "late"})
    [gathering] = enqueue(db, "up.order", {"signal": "early"})
    orders = [sleeping, asking, gathering]

    first = start(db, one)
    first.wait_ready()
    for order, kind in zip(orders, ("sleep", "signal", "jobs"), strict=True):
        wait_in(db, order, kind)
    assert first.stop() == exit_codes.OK
    assert [steps_run(db, order) for order in orders] == [STEPS[:1], STEPS[:2], STEPS[:3]]

    assert new.command(db, "migrate").returncode == 0
    end_sleep(db, sleeping)
    assert other.command(db, "signal", "late", '"yes"').returncode == 0
    assert other.command(db, "queues", "resume", "parts").returncode == 0
    second = start(db, other)
    second.wait_ready()
    db.wait_for("select count(*)::int from supervisor.history where id = any(%s)", len(orders), 30, [orders])
    assert second.stop() == exit_codes.OK

    for order in orders:
        assert steps_run(db, order) == STEPS
        result = db.value("select value from supervisor.result where job_id = %s", [order])
        assert result == [order, "rested", "yes", [0, 1, 4]]
    assert list(db.effects("done").values()) == [1] * 9, "three parts for each, each once"
    assert trouble(first) == trouble(second) == []


@pytest.mark.slow
def test_the_published_release_has_its_own_version(blank_db: Database, old: releases.Release) -> None:
    """If two releases have the same schema version, their own versions decide whose functions stay."""
    assert old.command(blank_db, "migrate").returncode == 0
    installed_by = blank_db.value("select max(functions_by) from supervisor.migration")
    assert (old.root / f"pg_supervisor-{installed_by}.dist-info").exists()


@pytest.mark.slow
def test_the_published_release_works_on_this_schema_and_this_one_refuses_that_of_the_published(
    blank_db: Database, old: releases.Release, start: Start, tmp_path: Path
) -> None:
    """Its workers claim, finish and fail; its reaper takes up what a lost worker of this release held."""
    db = blank_db
    db.execute(EFFECTS)
    # There is a schema to refuse only if the new one has a migration more.
    new = releases.Release(ROOT, "this tree") if old.schema_version < KNOWN else releases.newer()
    assert old.command(db, "migrate").returncode == 0
    refused = start(db, new)
    assert refused.wait_exit(20) == exit_codes.CONFIG
    assert "run `supervisor migrate`" in refused.wait_event("supervisor.refused")["reason"]
    assert new.command(db, "migrate").returncode == 0

    service = start(db, old)
    service.wait_ready()
    assert str(new.schema_version) in service.wait_event("schema.newer")["reason"]
    done = enqueue(db, "t.effect", count=20)
    again = enqueue(db, "t.fail", {"times": 1}, count=3)
    [dead] = enqueue(db, "t.fail", max_attempts=1)
    db.wait_for("select count(*)::int from supervisor.history", len(done) + len(again), 20)
    db.wait_for("select status from supervisor.jobs where id = %s", "dead", params=[dead])
    db.execute("select supervisor.enqueue('t.fail', '{\"times\": 1}', max_attempts => n, tags => '{new}')"
               " from generate_series(1, 2) n")  # fmt: skip
    ended = "select array_agg(status order by id) from supervisor.jobs where tags = '{new}'"
    db.wait_for(ended, ["dead", "done"], 20)

    [held] = enqueue(db, "t.fail", max_attempts=1, ordering_key="o", on_dead="hold")
    [following] = enqueue(db, "t.effect", ordering_key="o")
    db.wait_for("select status from supervisor.jobs where id = %s", "dead", params=[held])
    assert delete_jobs(db.connect(), key="o", status="dead") == (1, 0)
    db.wait_for("select status from supervisor.jobs where id = %s", "done", 20, [following])
    enqueue(db, "t.effect", count=2, queue="later", delay=3600.0)
    assert old.command(db, "jobs", "cancel", "--queue", "later", "--status", "scheduled", "--yes").returncode == 0
    assert db.statuses()["cancelled"] == 2, "its filter is served by the functions of this release"

    [lost] = enqueue(db, "t.effect", delay=3600.0)
    holder = Holder(db, lease_s=1)
    db.execute("update supervisor.job set lease = %s, claims = 1, attempts = 1, run_at = now(), started_at = now(),"
               " had_slot = false where id = %s", [holder.session, lost])  # fmt: skip
    db.wait_for("select status from supervisor.jobs where id = %s", "done", 20, [lost])
    assert db.value("select crashes from supervisor.jobs where id = %s", [lost]) == 0, "it may not have started"
    assert service.stop() == exit_codes.OK
    assert trouble(service) == []


@pytest.mark.slow
def test_an_older_schema_is_refused_with_the_remedy(db: Database, start: Start) -> None:
    """It exits at once, by a code that says "configuration": a platform shows it, instead of jobs that fail."""
    new = releases.newer()
    before = everything(db)
    refused = start(db, new)
    assert refused.wait_exit(20) == exit_codes.CONFIG
    assert "run `supervisor migrate`" in refused.wait_event("supervisor.refused")["reason"]
    assert everything(db) == before
    migrating = start(db, new, env={"PYTHONUNBUFFERED": "1"})
    assert migrating.wait_exit(20) == exit_codes.CONFIG, "again: it never migrates by itself"
    assert new.command(db, "migrate").returncode == 0
    welcome = start(db, new)
    welcome.wait_ready()
    assert welcome.stop() == exit_codes.OK


@pytest.mark.slow
def test_an_older_migrate_leaves_a_newer_schema_alone(db: Database, old: releases.Release, start: Start) -> None:
    new = releases.newer()
    assert new.command(db, "migrate").returncode == 0
    before = everything(db)
    migrated = old.command(db, "migrate")
    assert migrated.returncode == 0, migrated.stderr
    service = start(db, old, arguments=["--migrate"])
    service.wait_ready()
    assert service.stop() == exit_codes.OK
    assert everything(db) == before


def test_the_doctor_of_the_published_release_misses_no_right_on_this_schema(
    blank_db: Database, old: releases.Release
) -> None:
    db = blank_db
    db.server.execute(" ".join(roles.creations(roles.names(db.name).values())))
    migrate(db.conninfo, role_prefix=db.name)

    findings = json.loads(old.command(db, "doctor", "--json").stdout)["findings"]

    assert [one["level"] for one in findings if one["check"] == "rights"] == ["ok"], findings


@pytest.mark.slow
def test_releases_with_the_same_schema_version_do_not_take_turns_with_their_functions(
    db: Database, start: Start, tmp_path: Path
) -> None:
    """Deploys that each migrate at their start: the newer release's functions stay, the older one runs on them."""
    new, old = releases.renewed(), releases.Release(ROOT, "this tree")
    assert start(db, new).wait_exit(20) == exit_codes.CONFIG, "functions that it may miss"
    assert new.command(db, "migrate").returncode == 0
    before = everything(db)
    told = old.command(db, "migrate")
    assert told.returncode == 0
    assert "9.0.0" in told.stdout
    assert everything(db) == before
    service = start(db, old)
    service.wait_ready()
    [job] = enqueue(db, "t.effect")
    db.wait_for("select status from supervisor.jobs where id = %s", "done", params=[job])
    assert service.stop() == exit_codes.OK
    assert trouble(service) == []

"""A compensation job passes between this release and the last one, in an upgrade and in a rollback."""

import pytest

from supervisor import answer_step, cancel_jobs, reschedule_jobs, retry_jobs
from supervisor.core.db.schema.migrate import migrate
from tests.support.logins import OWNER
from tests.support.service import ROOT, Service
from tests.upgrade import releases

POSTPONED = "select count(*) from supervisor.job where kind like '%.compensate' and last_error > '' and run_at > now()"


@pytest.mark.timeout(300)
def test_each_effect_is_reversed_once_and_before_the_retry(blank_db, old):
    db, first = blank_db, releases.of("0.8.0")
    assert first.command(db, "migrate").returncode == 0
    conn = db.connect()
    db.execute("create table effect (id serial, what text); create table outage (what text)")
    db.execute("insert into outage values ('verify'), ('undo database'), ('undo a'), ('undo b')")
    site = db.value("select id from supervisor.enqueue('site')")

    def supervisor_of(root):
        return Service(db, handlers="tests.upgrade.saga_handlers", root=root, roles=OWNER, processes=1)

    def repair(pattern, kind):
        db.execute("delete from outage where what like %s", [pattern])
        assert reschedule_jobs(conn, kind=kind).rescheduled == 1

    with supervisor_of(first.root) as service:
        db.wait_for(POSTPONED, 2, 90)
        service.stop()
    migrate(db.conninfo)
    repair("undo b", "site.compensate")
    with supervisor_of(ROOT) as service:
        db.wait_for(POSTPONED, 2, 90)
        service.stop()
    retry_jobs(conn, site)
    repair("%", "site.compensate")
    with supervisor_of(old.root):
        db.wait_for(f"select count(*) from supervisor.job_after where child = {site} and failed = 'hold'", 0, 90)
        assert db.value("select waits_for from supervisor.jobs where id = %s", [site]) == "parents"
        repair("%", "database.compensate")
        db.wait_for("select count(*) from supervisor.job", 0, 90)
    calls, parts = db.value("select array_agg(what order by id) from effect"), ["c", "b", "a", "charge", "database"]
    assert calls[5:10] == [f"undo {part}" for part in parts]
    assert sorted(calls[10:]) == sorted([*parts, "verify"])


@pytest.mark.timeout(300)
def test_the_last_release_keeps_and_finishes_the_waits_of_compensate_after(blank_db, old):
    db = blank_db
    assert old.command(db, "migrate").returncode == 0
    migrate(db.conninfo)
    conn = db.connect()
    db.execute("create table effect (id serial, what text); create table outage (what text)")
    db.execute("insert into outage values ('slow')")
    orders = [
        db.value("select id from supervisor.enqueue(%s)", [kind]) for kind in ("lost_call.step", "lost_call.child")
    ]
    paused = "select count(*) from supervisor.job where kind like '%.compensate' and run_at > now() + interval '50 min'"

    def supervisor_of(root):
        return Service(db, handlers="tests.upgrade.lost_call_handlers", root=root, roles=OWNER, processes=1)

    with supervisor_of(ROOT) as service:
        db.wait_for("select count(*) from supervisor.job where last_error > ''", 2, 90)
        cancel_jobs(conn, orders)
        db.wait_for(paused, 2, 90)
        service.stop()
    waiting = [id_ for (id_,) in db.rows("select id from supervisor.job")]
    cancel_jobs(conn, waiting)
    retry_jobs(conn, waiting)  # due at once, so that the old release replays them
    assert db.value(paused) == 0
    with supervisor_of(old.root):
        db.wait_for(paused, 2, 90)
        assert db.value("select count(*) from effect where what like 'undo%'") == 0
        assert old.command(db, "jobs", "show", str(waiting[0])).returncode == 0
        reschedule_jobs(conn, waiting)
        db.wait_for("select count(*) from supervisor.job", 0, 90)
    undone = db.value("select array_agg(what order by what) from effect where what like 'undo%'")
    assert undone == ["undo box", "undo box", "undo nothing", "undo nothing"]


@pytest.mark.timeout(300)
def test_the_child_saga_of_a_workflow_of_release_0_10_is_reversed_only_after_an_answer(blank_db, old):
    db, first = blank_db, releases.of("0.10.0")
    assert first.command(db, "migrate").returncode == 0
    conn = db.connect()
    db.execute("create table effect (id serial, what text); create table outage (what text)")
    waiting = "select count(*) from supervisor.step where name = 'never'"
    undone = "select array_agg(what order by id) from effect where what like 'undo%'"

    def supervisor_of(root):
        return Service(db, handlers="tests.upgrade.nested_handlers", root=root, roles=OWNER, processes=1)

    earlier = db.value("select id from supervisor.enqueue('nested.trip')")
    with supervisor_of(first.root) as service:
        db.wait_for(waiting, 1, 90)
        service.stop()
    migrate(db.conninfo)
    later = db.value("select id from supervisor.enqueue('nested.trip')")
    with supervisor_of(ROOT):
        db.wait_for(waiting, 2, 90)
        assert old.command(db, "jobs", "cancel", str(earlier), str(later), "--dry-run").returncode == 0
        cancel_jobs(conn, earlier)
        db.wait_for("select count(*) from supervisor.dead_letter where reason = 'in_doubt'", 1, 90)
        assert db.value(undone) == ["undo card"]
        assert old.command(db, "jobs", "show", str(earlier)).returncode == 0
        asking = db.value("select id from supervisor.dead_letter where reason = 'in_doubt'")
        answer_step(conn, asking, f"reverse child sagas of job {earlier}: legs", True)
        db.wait_for("select count(*) from supervisor.job", 1, 90)
        cancel_jobs(conn, later)
        db.wait_for("select count(*) from supervisor.job", 0, 90)
    assert db.value(undone) == ["undo card", "undo flight", "undo flight", "undo card"]

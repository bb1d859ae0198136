"""A run that leaves Django's connection in a transaction, or without autocommit, costs later jobs no writes."""

import pytest

from tests.support.jobs import enqueue, enqueue_all, wait_done
from tests.support.waiting import wait_until

FINISHED = "select count(*) from supervisor.jobs where status in ('done', 'dead')"
WAYS = ("off", "raise", "atomic", "begin")


@pytest.fixture
def start(service):
    env = {"DJANGO_SETTINGS_MODULE": "tests.support.project.settings"}
    return lambda variables=(), **settings: service(
        handlers="tests.django.autocommit_handlers", processes=1, env={**env, **dict(variables)}, **settings
    )


@pytest.mark.parametrize("kind", ["a.sync", "a.batch", "a.async", "a.to_thread", "a.step"])
def test_the_next_job_commits_its_writes_and_a_warning_names_the_cause(db, start, kind):
    ids = enqueue_all(
        db,
        [
            {"kind": kind, "payload": payload, "max_attempts": 1, "ordering_key": "in turn", "on_dead": "next"}
            for how in WAYS
            for payload in ({"how": how}, {})
        ],
    )

    running = start(concurrency=1)
    db.wait_for(FINISHED, len(ids))
    running.stop()

    assert db.rows("select note, count(*) from effects group by 1") == [("written", len(WAYS))]
    assert [warning["job_id"] for warning in running.events("job.left_autocommit")] == ids[::2]
    assert not running.events("job.writes_in_doubt")


def test_the_shared_connection_is_reset_when_the_jobs_that_were_active_have_ended(db, start, tmp_path):
    [earlier] = enqueue(db, "a.long", {"until": str(tmp_path / "earlier")})
    running = start()
    db.wait_for("select count(*) from effects", 1)
    session = f"select count(*) from pg_stat_activity where pid = {db.value('select pid from effects')}"

    [cause] = enqueue(db, "a.async", {"how": "off"})
    running.wait_event("job.left_autocommit", job_id=cause)
    [later] = enqueue(db, "a.long", {"until": str(tmp_path / "never")})
    running.wait_event("job.writes_in_doubt", job_id=later, changed_by=cause)
    assert db.value(session) == 1, "the earlier job may have a cursor or a lock there"

    (tmp_path / "earlier").touch()
    db.wait_for(session, 0)
    [healthy] = enqueue(db, "a.async")
    wait_done(db, 3)
    (tmp_path / "never").touch()

    assert db.effects("written") == {healthy: 1}
    assert [warning["job_id"] for warning in running.events("job.writes_in_doubt")] == [earlier, later]


def test_an_async_job_that_restores_the_mode_itself_is_left_alone(db, start, tmp_path):
    enqueue(db, "a.tidy", {"started": str(tmp_path / "started"), "until": str(tmp_path / "go")})
    running = start()
    wait_until((tmp_path / "started").exists)
    enqueue(db, "a.async")
    wait_done(db, 1)

    (tmp_path / "go").touch()
    wait_done(db, 2)
    running.stop()

    assert db.rows("select note from effects order by 1") == [("uncommitted",), ("written",)]
    assert not running.events("job.left_autocommit") + running.events("job.writes_in_doubt")


def begin_to_hold(db, kind, how, gate):
    [job_id] = enqueue(db, kind, {"how": how, "gate": str(gate)})
    wait_until(gate.with_suffix(".in").exists)
    return job_id


@pytest.mark.parametrize("how", ["atomic", "off"])
@pytest.mark.parametrize("kind", ["a.hold", "a.hold_to_thread"])
def test_jobs_whose_transactions_overlap_and_end_properly_keep_their_writes(db, start, tmp_path, kind, how):
    running = start()
    # Django refuses to turn autocommit off again inside a transaction, so the second job always uses a block.
    first = begin_to_hold(db, kind, how, tmp_path / "first")
    db.wait_for("select count(*) from pg_stat_activity where state = 'idle in transaction' "
                "and datname = current_database() and now() - state_change > '0.2 s'", 1)  # fmt: skip
    second = begin_to_hold(db, kind, "atomic", tmp_path / "second")

    for done, gate in enumerate(("first", "second") if how == "atomic" else ("second", "first"), 1):
        (tmp_path / gate).touch()
        wait_done(db, done)
    running.stop()

    assert db.effects("held") == {first: 1, second: 1}
    assert not running.events("job.left_autocommit") + running.events("job.writes_in_doubt")


def test_a_transaction_from_a_handlers_own_event_loop_is_not_charged_to_another_job(db, start, tmp_path):
    running = start()
    holder = begin_to_hold(db, "a.hold_in_own_loop", "atomic", tmp_path / "gate")
    for done in (1, 2):  # the second call would follow a reset
        enqueue(db, "a.async")
        wait_done(db, done)

    (tmp_path / "gate").touch()
    wait_done(db, 3)
    running.stop()

    assert db.effects("held") == {holder: 1}
    assert not running.events("job.left_autocommit")


def test_a_background_task_may_commit_after_its_job_has_ended(db, start, tmp_path):
    running = start()
    holder = begin_to_hold(db, "a.background", "atomic", tmp_path / "gate")
    wait_done(db, 1)
    enqueue(db, "a.async")
    wait_done(db, 2)

    (tmp_path / "gate").touch()
    db.wait_for("select count(*) from effects", 2)
    running.stop()

    assert db.effects("held") == {holder: 1}
    assert not running.events("job.left_autocommit") + running.events("job.writes_in_doubt")


def test_what_a_background_task_leaves_is_reset_in_a_worker_that_is_never_idle(db, start, tmp_path):
    [cause] = enqueue(db, "a.spoil_later", {"gate": str(tmp_path / "gate")})
    running = start()
    wait_done(db, 1)
    enqueue(db, "a.long", {"until": str(tmp_path / "earlier")})
    db.wait_for("select count(*) from effects", 1)
    (tmp_path / "gate").touch()
    running.wait_event("job.left_autocommit", job_id=cause)
    [later] = enqueue(db, "a.long", {"until": str(tmp_path / "later")})
    running.wait_event("job.writes_in_doubt", job_id=later)

    (tmp_path / "earlier").touch()
    wait_done(db, 2)
    [healthy] = enqueue(db, "a.async")
    wait_done(db, 3)
    (tmp_path / "later").touch()

    assert db.effects("written") == {healthy: 1}


def test_a_connection_that_the_project_opens_without_autocommit_is_left_alone(db, start):
    enqueue_all(db, [{"kind": "a.commit", "payload": {}}] * 3)

    running = start({"OPENS_WITHOUT_AUTOCOMMIT": "1"}, concurrency=1)
    wait_done(db, 3)
    running.stop()

    assert len(db.effects("committed")) == 3
    assert not running.events("job.left_autocommit")


def test_the_loop_of_a_worker_with_django_has_uvloops_own_class(db, start):
    enqueue(db, "a.loop", max_attempts=1)

    start()
    db.wait_for(FINISHED, 1)

    assert db.rows("select status from supervisor.jobs") == [("done",)]

"""A run that leaves Django's connection in a transaction, or without autocommit, costs later jobs no writes."""

import pytest

from tests.support.jobs import enqueue, enqueue_all, wait_done
from tests.support.waiting import wait_until

FINISHED = "select count(*) from supervisor.jobs where status in ('done', 'dead')"
WAYS = ("off", "raise", "atomic", "begin")


@pytest.fixture
def start(service):
    env = {"DJANGO_SETTINGS_MODULE": "tests.support.project.settings"}
    return lambda **settings: service(handlers="tests.django.autocommit_handlers", processes=1, env=env, **settings)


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

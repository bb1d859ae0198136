"""What `job_atomic` writes commits with the end of its job, or the block is refused and leaves nothing."""

from typing import Any, Final

import pytest
from django.db import transaction

from supervisor.testing import drain
from tests.django import atomic_handlers
from tests.support.database import Database

WRITTEN: Final = "select model from django_content_type where app_label in ('atomic', 'elsewhere') order by 1"
REFUSED: Final = (
    ({"then": "write elsewhere"}, "would write to the database 'models'"),
    ({"then": "raw sql elsewhere"}, "would write to the database 'models'"),
    ({"then": "set_rollback"}, "marked for a rollback"),
    ({"then": "commit"}, "would end its transaction"),
    ({"then": "catch"}, "marked for a rollback"),
    ({"then": "collide", "read_committed": False}, "isolation level REPEATABLE READ"),
    ({"then": "collide", "autocommit": False}, "autocommit is off"),
)


def test_a_block_commits_with_its_job_or_is_refused(site: Any, db: Database, service: Any) -> None:
    db.execute("grant all on django_content_type to public")
    for then in ("nothing", "read elsewhere"):
        atomic_handlers.write.enqueue(site, then=then)
    causes = {atomic_handlers.write.enqueue(site, **payload).id: cause for payload, cause in REFUSED}
    service(
        processes=1,
        handlers="supervisor.django.handlers,tests.django.atomic_handlers",
        env={"DJANGO_SETTINGS_MODULE": "tests.support.project.strict"},
    )
    db.wait_for("select count(*) from supervisor.job", 0, 30)

    errors = dict(db.rows("select id, last_error from supervisor.jobs where status = 'dead'"))
    assert errors.keys() == causes.keys(), errors
    for job, cause in causes.items():
        assert errors[job].startswith("NotExactlyOnce")
        assert cause in errors[job]
    assert db.rows(WRITTEN) == [("nothing",), ("read elsewhere",)]


def test_a_failing_on_commit_callback_makes_the_job_dead(site: Any, db: Database, service: Any) -> None:
    db.execute("grant all on django_content_type to public")
    atomic_handlers.write.enqueue(site, then="failing callback")
    atomic_handlers.write_batch.enqueue(site, {"then": "failing callback"})
    service(
        processes=1,
        handlers="supervisor.django.handlers,tests.django.atomic_handlers",
        env={"DJANGO_SETTINGS_MODULE": "tests.support.project.settings"},
    )

    db.wait_for("select count(*) from supervisor.dead_letter", 2, 30)

    ends = db.rows("select distinct reason, split_part(last_error, ':', 1) from supervisor.jobs")
    assert ends == [("committed", "ZeroDivisionError")]
    assert db.rows(WRITTEN) == [("2",), ("failing callback",)]


def test_a_failed_block_leaves_the_transaction_of_a_test_usable(site: Any, db: Database) -> None:
    with transaction.atomic():
        for then in ("collide", "set_rollback", "nothing"):
            atomic_handlers.write.enqueue(site, then=then)
        assert [ran.status for ran in drain(site)] == ["dead", "dead", "done"]
    assert db.rows(WRITTEN) == [("nothing",)]


@pytest.mark.parametrize("served", [True, False], ids=["service", "drain"])
def test_a_step_may_not_write_in_a_block_around_it(site: Any, db: Database, service: Any, served: bool) -> None:
    db.execute("grant all on django_content_type to public")
    for block in ("job", "plain", "none"):
        for then in ("read", "write"):
            atomic_handlers.step.enqueue(site, block=block, then=then)
    if served:
        service(
            processes=1,
            handlers="supervisor.django.handlers,tests.django.atomic_handlers",
            env={"DJANGO_SETTINGS_MODULE": "tests.support.project.settings"},
        )
        db.wait_for("select count(*) from supervisor.job", 0, 60)
    else:
        with transaction.atomic():
            drain(site)
    dead = db.rows("select id, last_error like '%step_transaction%' from supervisor.jobs where status = 'dead'")
    assert sorted(dead) == [(2, True), (4, True)]
    assert db.rows(WRITTEN) == [("none",)]
    assert db.rows("select name from supervisor.step where state = 'done' and job_id in (2, 4)") == []


@pytest.mark.parametrize("served", [True, False], ids=["service", "drain"])
def test_a_block_in_a_step_commits_with_that_step(site, db, service, served):
    db.execute("grant all on django_content_type to public")
    atomic_handlers.saga.enqueue(site)
    atomic_handlers.async_saga.enqueue(site)
    if served:
        service(
            processes=1,
            handlers="supervisor.django.handlers,tests.django.atomic_handlers",
            env={"DJANGO_SETTINGS_MODULE": "tests.support.project.settings"},
        )
        db.wait_for("select count(*) from supervisor.job", 0, 60)
    else:
        with transaction.atomic():
            drain(site)
            drain(site, ahead=60)
    assert db.statuses() == {"done": 2}
    parts = ("first 2", "second 2", "shipped")
    assert db.rows(WRITTEN) == [(f"{how} {part}",) for how in ("async", "plain") for part in parts]


@pytest.mark.parametrize("served", [True, False], ids=["service", "drain"])
def test_the_block_of_a_batch_commits_with_all_of_its_jobs_or_with_none(site, db, service, served):
    db.execute("grant all on django_content_type to public")
    for then in ["nothing"] * 3 + ["set_rollback"] * 3:
        atomic_handlers.write_batch.enqueue(site, {"then": then})
    if served:
        service(
            processes=1,
            handlers="supervisor.django.handlers,tests.django.atomic_handlers",
            env={"DJANGO_SETTINGS_MODULE": "tests.support.project.settings"},
        )
        db.wait_for("select count(*) from supervisor.dead_letter", 6, 60)
    else:
        with transaction.atomic():
            drain(site)
    assert dict(db.rows("select reason, count(*) from supervisor.jobs group by 1")) == {"committed": 3, "attempts": 3}
    assert db.rows(WRITTEN) == [("1",), ("2",), ("3",)]

"""A database that kept the behaviour of an early release gets the current one, and what it has stored still works."""

import json
import subprocess
import sys
from typing import Any

import psycopg
import pytest

from supervisor import Cancel, Ended, delete_jobs, get_job, handler, list_jobs, retry_jobs
from supervisor.core.db.schema.earlier_behaviour import NOTICE
from supervisor.core.db.schema.migrate import migrate
from supervisor.core.db.schema.script import script
from supervisor.core.features.failure_handlers.model import declaration
from supervisor.core.model.handler import _registry
from supervisor.testing import drain
from tests.support.logins import OWNER
from tests.support.service import Service
from tests.upgrade import releases
from tests.upgrade.releases import SCHEMAS, restore

pytestmark = pytest.mark.pg("18")

QUEUE = "earlier"
DEEP = json.dumps({"text": json.loads("[" * 130 + "]" * 130)})


@pytest.fixture(autouse=True)
def own_handlers():
    before = dict(_registry)
    _registry.clear()
    yield
    _registry.clear()
    _registry.update(before)


def restore_as(db, release):
    """Restore a database of 0.10.0 after `migrate --as-release`."""
    restore(db, "0.10.0")
    db.execute("update supervisor.migration set as_release = case version when 1 then '0.0' else %s end", [release])


def seen_by_0_10(db):
    """The release that the code of 0.10.0 expects, whether 0.6 was skipped, and what its Celery producers are told."""
    code = """if True:
        import os, psycopg
        from supervisor.db.schema.expected_release import read, skipped_0_6
        with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"]) as conn:
            [for_celery] = conn.execute("select supervisor.celery_expected_release()").fetchone()
            print(read(conn, "supervisor"), skipped_0_6(conn, "supervisor"), for_celery)
    """
    root = releases.of("0.10.0").root
    env = Service(db, root=root, roles=OWNER).env
    return subprocess.check_output([sys.executable, "-c", code], cwd=root, env=env, text=True, timeout=60).split()


@pytest.mark.parametrize("as_script", [False, True])
@pytest.mark.parametrize(
    ("release", "expected", "notices"),
    [
        (None, None, 0),
        ("0.1.0", None, 1),
        ("0.3.0", None, 1),
        ("0.4.0", None, 1),
        ("0.5.0", None, 0),
        ("0.10.0", None, 0),
        ("0.10.0", "0.10", 0),
        ("0.10.0", "0.4", 1),
    ],
)
def test_migrate_says_once_that_the_earlier_behaviour_has_ended(blank_db, release, expected, notices, as_script):
    if expected is not None:
        restore_as(blank_db, expected)
    elif release is not None:
        restore(blank_db, release)
    said = []

    if as_script:
        conn = blank_db.connect()
        conn.add_notice_handler(lambda notice: said.append(notice.message_primary))
        conn.execute(script("supervisor", SCHEMAS.get(release, 0)).encode())
    migrate(blank_db.conninfo, say=said.append)
    blank_db.execute("update supervisor.migration set functions = 'changed' where functions is not null")
    assert migrate(blank_db.conninfo, say=said.append).functions_installed

    assert sum(NOTICE in text for text in said) == notices


def test_a_new_database_gives_release_0_10_its_newest_behaviour(blank_db):
    migrate(blank_db.conninfo)
    assert seen_by_0_10(blank_db) == ["0.5", "False", "0.5"]


def test_an_upgrade_leaves_release_0_10_what_it_expected(blank_db):
    restore_as(blank_db, "0.4")
    blank_db.execute("update supervisor.migration set skipped_0_6 = true where version = 1")
    migrate(blank_db.conninfo)
    assert seen_by_0_10(blank_db) == ["0.4", "True", "0.4"]


@pytest.mark.parametrize(
    "payload", ["jsonb_build_object('text', repeat('x', 17000000))", f"'{DEEP}'"], ids=["large", "deep"]
)
def test_a_stored_payload_beyond_the_limits_opens_runs_and_is_retried(blank_db, payload):
    restore_as(blank_db, "0.2")
    enqueue = f"select id from supervisor.enqueue('earlier.large', {payload}, queue => '{QUEUE}')"
    job_id = blank_db.value(enqueue)
    stored = blank_db.value(f"select {payload}::jsonb -> 'text'")
    migrate(blank_db.conninfo)
    conn, runs = blank_db.connect(), []

    @handler("earlier.cleanup", queue=QUEUE)
    def cleanup(ended: Ended):
        runs.append(ended.id)

    @handler("earlier.large", when_dead=cleanup)
    def large(text: Any):
        runs.append(text == stored)
        if len(runs) == 1:
            raise Cancel("not yet")

    assert get_job(conn, job_id).payload == {"text": stored}
    drain(conn, queue=QUEUE)
    retry_jobs(conn, job_id)
    drain(conn, queue=QUEUE)

    assert (runs, get_job(conn, job_id).status) == ([True, job_id, True], "done")
    with pytest.raises(psycopg.errors.InvalidParameterValue):
        blank_db.execute(enqueue)


def test_a_stored_schedule_with_a_payload_beyond_the_limit_still_enqueues_jobs(blank_db):
    restore_as(blank_db, "0.2")
    add = """select supervisor.add_schedule(name => %s, kind => 'earlier.large', cron => '0 0 * * *',
                                            payload => jsonb_build_object('text', repeat('x', 20000)))"""
    blank_db.execute(add, ["stored"])
    migrate(blank_db.conninfo)

    assert blank_db.value("select created from supervisor.run_schedule('stored')")
    with pytest.raises(psycopg.errors.InvalidParameterValue, match="the limit is 16384"):
        blank_db.execute(add, ["new"])


@pytest.mark.parametrize("then", ["retry", "delete"])
def test_a_follow_up_that_the_rules_of_0_3_have_stored_runs_once(blank_db, then):
    restore_as(blank_db, "0.3")
    effects = []

    @handler("earlier.refund", queue=QUEUE)
    def refund(ended: Ended):
        effects.append(f"refund {ended.id}")

    @handler("earlier.order", queue=QUEUE, ordering_key="k", when_dead=refund)
    def order():
        effects.append("order")

    declared = {order.kind: declaration(order) | {"as_0_3": True}}
    blank_db.execute("select supervisor.declare_follow_ups(%s)", [json.dumps(declared)])
    job_id = blank_db.value(
        "select id from supervisor.enqueue('earlier.order', queue => %s, ordering_key => 'k', tags => '{earlier}')",
        [QUEUE],
    )
    blank_db.execute("update supervisor.job set claims = 1 where id = %s", [job_id])
    blank_db.execute("select supervisor.cancel_jobs(kind => 'earlier.order')")
    migrate(blank_db.conninfo)
    conn = blank_db.connect()
    assert [one.kind for one in list_jobs(conn, tags="earlier")] == [order.kind], "it has inherited no tags"

    if then == "retry":
        retry_jobs(conn, job_id)
    else:
        delete_jobs(conn, tags="earlier")
    order.enqueue(conn)
    drain(conn, queue=QUEUE)

    assert sorted(effects) == [*["order"] * (2 if then == "retry" else 1), f"refund {job_id}"]
    assert list(list_jobs(conn, queue=QUEUE, status="queued")) == []

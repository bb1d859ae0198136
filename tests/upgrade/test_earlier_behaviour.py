"""A database that kept the behaviour of an early release gets the current one, and what it has stored still works."""

import json
from typing import Any

import psycopg
import pytest

from supervisor import Cancel, Ended, delete_jobs, get_job, handler, list_jobs, retry_jobs
from supervisor.core.db.schema.migrate import migrate
from supervisor.core.features.failure_handlers.model import declaration
from supervisor.core.model.handler import _registry
from supervisor.testing import drain
from tests.upgrade.releases import restore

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

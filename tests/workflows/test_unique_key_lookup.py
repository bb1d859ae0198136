"""A unique key stands for the running job with that key, or else the queued one, or else the newest."""

import json

import pytest

from supervisor import cancel_jobs, enqueue, get_job, send
from supervisor.core.runtime import exit_codes
from supervisor.errors import InvalidJob, MessageRefused
from tests.support.cli import Cli
from tests.support.queue import Holder


def found(conn, key="order:7"):
    info = get_job(conn, unique_key=key)
    return info and (info.id, info.status)


@pytest.mark.parametrize("options", [{}, {"unique_for": 60}, {"unique_states": ["running"]}], ids=str)
def test_the_running_job_comes_before_its_successor_and_that_before_finished_jobs(db, options):
    conn, holder = db.connect(), Holder(db)
    assert found(conn) is None
    first = enqueue(conn, "k", unique_key="order:7", **options).id
    assert found(conn) == (first, "queued")
    [running] = holder.claim().jobs
    second = enqueue(conn, "k", unique_key="order:7", on_conflict="replace", **options).id
    assert (found(conn), second > first) == ((first, "running"), True)
    holder.ack(running)
    assert found(conn) == (second, "queued")
    cancel_jobs(conn, second)
    assert found(conn) == (second, "cancelled")
    assert found(conn, "order:8") is None


def test_a_retried_job_comes_before_a_newer_one_that_is_done(db):
    conn, holder = db.connect(), Holder(db)
    first = enqueue(conn, "k", unique_key="order:7").id
    cancel_jobs(conn, first)
    second = enqueue(conn, "k", unique_key="order:7").id
    holder.ack(*holder.claim().jobs)
    assert found(conn) == (second, "done")
    with pytest.raises(MessageRefused, match=f"job {second} is done"):
        send(conn, unique_key="order:7", topic="review")
    db.execute("select supervisor.retry_job(%s)", [[first]])
    assert found(conn) == (first, "queued")


def test_a_message_is_sent_by_key_in_the_transaction_that_enqueues_the_job(db):
    with db.connect(autocommit=False) as conn:
        with pytest.raises(MessageRefused, match="no job has this unique key") as refused:
            send(conn, unique_key="order:7", topic="review")
        assert (refused.value.job_id, refused.value.reason) == (None, "unknown")
        job_id = enqueue(conn, "k", unique_key="order:7").id
        send(conn, unique_key="order:7", topic="review", value=1)
        conn.execute("select supervisor.send(supervisor.job_with_key('order:7'), 'review', '2')")
        conn.commit()
    assert db.rows("select job_id, value from supervisor.message order by id") == [(job_id, 1), (job_id, 2)]


@pytest.mark.parametrize(
    ("args", "options"), [((), {}), ((1,), {"unique_key": "a"}), (("a",), {}), ((), {"unique_key": ""})]
)
def test_either_an_id_or_a_key_is_required(db, args, options):
    with pytest.raises(InvalidJob):
        get_job(db.connect(), *args, **options)
    with pytest.raises(InvalidJob):
        send(db.connect(), *args, topic="review", **options)


@pytest.mark.slow
def test_commands_take_a_key_in_place_of_the_id(db, tmp_path):
    cli, key = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo), ("--unique-key", "order:7")
    job_id = enqueue(db.connect(), "k", unique_key="order:7").id
    db.execute("update supervisor.job set workflow_state = %s", [json.dumps({"phase": "review"})])

    assert '"phase": "review"' in cli("jobs", "show", *key).out
    assert cli("jobs", "send", "review", "1", *key, "--json").document == {"id": job_id, "topic": "review"}
    cli("jobs", "show", "--unique-key=other").refused(exit_codes.FAILED, "has the unique key 'other'")
    cli("jobs", "show", "--unique-key=").refused(exit_codes.USAGE)
    cli("jobs", "show", str(job_id), *key).refused(exit_codes.USAGE)
    cli("jobs", "cancel", *key, "--kind", "k").refused(exit_codes.USAGE, "selects one job")
    assert cli("jobs", "cancel", *key).code == 0
    shown = cli("jobs", "show", *key, "--json").document
    assert (shown["status"], shown["state"]) == ("cancelled", {"phase": "review"})

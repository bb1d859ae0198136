"""A handler that repeats its transaction after a lost reply does not write twice."""

from contextlib import suppress

import psycopg

from supervisor import Job, enqueue, handler


@handler("f.repeats_commit", result_for=60)
def repeats(job: Job) -> int:
    for _ in range(3):
        with suppress(psycopg.OperationalError, RuntimeError):
            with job.transaction() as conn:
                statement = "insert into effects (job_id, kind, attempt, pid, note) values (%s, '', 1, 0, 'written')"
                conn.execute(statement, [job.id])
            break
    return 7


def test_a_transaction_whose_commit_had_no_reply_is_not_committed_again(db, service, proxy):
    one = service(handlers=__name__, processes=1, env={"SUPERVISOR_DATABASE_URL": proxy.conninfo})
    proxy.lose(lambda sql: "commit" if "finish_with_results" in sql and not proxy.lost["commit"] else None)
    job_id = enqueue(db.connect(), "f.repeats_commit").id

    db.wait_for("select count(*) from supervisor.history", 1, 30)
    one.stop()

    assert (proxy.lost["commit"], db.effects("written")) == (1, {job_id: 1})

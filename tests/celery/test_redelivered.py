"""A task is `redelivered` only if it may have started before."""

from supervisor import retry_jobs
from tests.celery.helpers import PATIENCE_S
from tests.celery.redelivering import APP, early, late
from tests.process.apart import wait_status


def test_only_an_earlier_run_of_the_same_message_sets_the_flag(db, service, tmp_path):
    results = {"early": early.delay(), "late": late.delay()}
    results |= {ending: late.delay(ending, str(tmp_path / ending)) for ending in ("retry", "requeue", "crash", "fail")}
    db.execute("update supervisor.job set claims = 3")  # all that remains of claims that were released

    service(celery=APP, handlers="", processes=1, retry_base_s=0.05)
    db.wait_for("select count(*)::int from supervisor.dead_letter", 1, PATIENCE_S)
    retry_jobs(db.connect(), failed := [db.value("select id from supervisor.dead_letter")])
    wait_status(db, failed, "done")

    assert {name for name, result in results.items() if result.get(PATIENCE_S)} == {"requeue", "crash", "fail"}

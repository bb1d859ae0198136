"""The table of tests/support/run_endings.py holds for each way of running a job.

Celery tasks are left out: they have no `Job`, and so neither read its flag, commit nor restart.
"""

import signal
from itertools import batched

import pytest

from supervisor import cancel_jobs
from tests.contract.stopped import action_of
from tests.contract.table import DIFFERENCES, WAYS
from tests.process.apart import DEADLINE_S
from tests.support.run_endings import VERDICTS
from tests.support.waiting import wait_until

_IN_CI = {
    ("async", "drain"),
    ("step_async", "drain"),
    ("thread", "timeout"),
    ("django", "timeout"),
    ("django_async", "cancel"),
}
CELLS = [
    pytest.param((way, False), stop, id=f"{way}-{stop}", marks=() if (way, stop) in _IN_CI else pytest.mark.slow)
    for way in WAYS
    for stop in ("timeout", "cancel", "drain")
    if way not in DIFFERENCES["no_job"][0]
]
_ENDS = {
    "succeeded": ("done", None),
    "interrupted": ("done", None),
    "restarts": ("done", None),
    "timed_out": ("dead", "attempts"),
    "cancelled": ("cancelled", "operator"),
    "dead_after_commit": ("dead", "committed"),
}


def expected(cell, inputs):
    """The job's status and reason, and the action of its second run, if it has one."""
    row = inputs
    if cell.way.batch > 1 or cell.differs("commits_last"):  # neither a batch nor a step may restart
        row = row._replace(ending="raised") if row.ending.startswith("restarted") else row
    if cell.differs("commits_last"):
        row = row._replace(has_committed=False)
    verdict = VERDICTS[row]
    is_changed = (verdict, row.ending) == ("restarts", "restarted")
    second_run = "rest" if is_changed else action_of(inputs) if verdict in ("interrupted", "restarts") else None
    return *_ENDS[verdict], second_run


@pytest.mark.timeout(400)
@pytest.mark.parametrize(("column", "stop"), CELLS)
def test_a_stopped_run_ends_as_the_table_says(db, cell, stop):
    rows = [inputs for inputs in VERDICTS if inputs.stop == stop and inputs.ending != "suspended"]
    at_once = 1 if cell.way.batch > 1 or cell.way.uses_extra_workers or cell.differs("one_at_a_time") else 5
    cell.env["CONTRACT_KILL_AFTER"] = "30"
    settings = {"drain_timeout_s": 0.1, "concurrency": 5, "pool_size": 8}  # a step keeps its connection
    service, jobs = cell.start(**settings), {}

    def seen(inputs):
        name, job_id = jobs[inputs]
        [end] = db.rows("select status, reason from supervisor.jobs where id = %s", [job_id])
        return *end, dict(cell.notes("again")).get(name)

    for group in batched(rows, at_once, strict=False):
        for inputs in group:
            [job] = cell.jobs(1, action_of(inputs), max_attempts=1, **{"timeout": 2} if stop == "timeout" else {})
            [[job_id]] = cell.enqueue([job])
            jobs[inputs] = job["payload"]["name"], job_id
        wait_until(lambda: len(cell.notes("waiting")) == len(jobs), DEADLINE_S)
        if stop == "cancel":
            cancel_jobs(db.connect(), [jobs[inputs][1] for inputs in group])
        elif stop == "drain":
            service.send(signal.SIGTERM)
            service.wait_exit()
            service = cell.start(**settings)
        wait_until(lambda: all(seen(inputs)[0] not in ("queued", "running") for inputs in jobs), DEADLINE_S)
    service.stop()

    assert {inputs: seen(inputs) for inputs in rows} == {inputs: expected(cell, inputs) for inputs in rows}

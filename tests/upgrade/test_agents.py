"""Jobs that release 0.2.0 has left in the middle of an agent's run go on, and repeat no call.

Runs of one agent side by side stop before any call instead: that release has not stored whose step is whose, and may
have given their approvals one token.
"""

import json
from collections import Counter

import pytest

from supervisor import enqueue, result_of, signal
from supervisor.runtime import exit_codes
from tests.support.database import EFFECTS
from tests.support.service import ROOT, Service
from tests.support.waiting import wait_until
from tests.upgrade import releases

pytestmark = pytest.mark.slow

CALLS = ("thought 0", "weighed 1", "weighed 2", "thought 1", "refunded", "thought 2")
TWO = {"ann": "clerk", "bob": "clerk"}
CASES = [
    ({"runs": {"ann": "clerk"}}, {}),
    *(({"runs": TWO}, {"stop": stop}) for stop in ("ann weighed 2", "ann thought 1")),
    ({"runs": {"ann": "clerk", "bob": "boss"}, "together": True}, {}),
    *(({"runs": {"ann": "clerk"}}, {"overloaded": how}) for how in ("plain", "http")),
]
"""The payload and the headers of each job that waits for its first approval, or has stopped before."""
RESTING = "select count(*)::int from supervisor.job where lease is null and run_at > now() + interval '1 hour'"


def tokens(db, job_id):
    found = db.rows("select note from effects where job_id = %s and note like '%% token %%' order by at", [job_id])
    return [note.split()[2] for (note,) in found]


def approve(db, conn, job_id):
    for token in tokens(db, job_id):
        signal(conn, token, {"approvals": {"r": True}})


@pytest.mark.timeout(120)
def test_agents_go_on_where_the_previous_release_left_them(blank_db, tmp_path):
    db, old = blank_db, releases.of("0.2.0")
    db.execute(EFFECTS)
    assert old.command(db, "migrate").returncode == 0
    conn = db.connect()

    def service(root, name):
        handlers = "tests.upgrade.agent_handlers"
        return Service(db, handlers=handlers, root=root, name=name, processes=1, run_dir=tmp_path / name)

    def add(payload, headers):
        return enqueue(conn, "up.agents", payload, headers=headers).id

    before = service(old.root, "old")
    try:
        before.start()
        jobs = {add(payload, headers): payload["runs"] for payload, headers in CASES}
        jobs[second := add({"runs": TWO}, {})] = TWO
        mixed = add({"runs": TWO, "together": True}, {})
        db.wait_for(RESTING, len(jobs) + 1, 60)
        approve(db, conn, second)
        wait_until(lambda: len(tokens(db, second)) == 2, 30, "its second run waits")
        db.wait_for(RESTING, len(jobs) + 1, 30)
    finally:
        before.close()

    new = releases.Release(ROOT, "this tree")
    checked = new.command(db, "check", "--json", "--handlers", "tests.upgrade.agent_handlers")
    unjudged = [one["count"] for one in json.loads(checked.stdout)["findings"] if one["level"] == "warning"]
    assert (checked.returncode, unjudged) == (exit_codes.WARNINGS, [len(jobs) + 1]), checked.stdout

    assert new.command(db, "migrate").returncode == 0
    db.execute(
        "select supervisor.reschedule_job(array[id], now()) from supervisor.job where headers::text like '%stop%'"
    )
    unsure = "select count(*) from effects where job_id = %s", [mixed]
    made = db.value(*unsure)
    approve(db, conn, mixed)
    after = service(ROOT, "new")
    try:
        after.start()

        def all_ended():
            for job_id in jobs:
                approve(db, conn, job_id)
            return db.value("select count(*) from supervisor.job") == 0

        wait_until(all_ended, 60, "all jobs have ended")
    finally:
        after.close()

    dead = dict(db.rows("select id, last_error from supervisor.jobs where status = 'dead'"))
    assert dead.keys() == {mixed}, dead
    assert "release 0.2.0 did not record which call belongs to which branch" in dead[mixed]
    assert db.value(*unsure) == made
    for job_id, runs in jobs.items():
        notes = Counter(note for (note,) in db.rows("select note from effects where job_id = %s", [job_id]))
        assert {note: n for note, n in notes.items() if " token " not in note} == {
            f"{who} {call}": 1 for who in runs for call in CALLS
        }
        assert len(tokens(db, job_id)) == len(runs)
        ids = {
            who: f"{job_id}:{agent}:{list(runs.values())[: n + 1].count(agent)}"
            for n, (who, agent) in enumerate(runs.items())
        }
        assert result_of(conn, job_id) == [
            f"1 kg of {who} in run {run}, 2 kg of {who} in run {run}, paid in run {run}" for who, run in ids.items()
        ]
    assert not after.events("job.branch_busy")

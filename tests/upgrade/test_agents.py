"""Jobs that the last release has left in the middle of an agent's run go on, and repeat no call."""

from collections import Counter

import pytest

from supervisor import enqueue, result_of
from supervisor.core.runtime import exit_codes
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
        # This release's client needs its own schema, and the first approval comes before the migration.
        conn.execute("select supervisor.signal(%s, %s)", [token, '{"approvals": {"r": true}}'])


@pytest.mark.timeout(120)
def test_agents_go_on_where_the_previous_release_left_them(blank_db, old, tmp_path):
    db = blank_db
    db.execute(EFFECTS)
    assert old.command(db, "migrate").returncode == 0
    conn = db.connect()

    def service(root, name, **env):
        handlers = "tests.upgrade.agent_handlers"
        return Service(db, handlers=handlers, root=root, name=name, env=env, processes=1, run_dir=tmp_path / name)

    def add(payload, headers):
        return enqueue(conn, "up.agents", payload, headers=headers).id

    before = service(old.root, "old", IS_OLD="1")
    try:
        before.start()
        jobs = {add(payload, headers): payload["runs"] for payload, headers in CASES}
        jobs[second := add({"runs": TWO}, {})] = TWO
        jobs[add({"runs": TWO, "together": True}, {})] = TWO
        db.wait_for(RESTING, len(jobs), 60)
        approve(db, conn, second)
        wait_until(lambda: len(tokens(db, second)) == 2, 30, "its second run waits")
        db.wait_for(RESTING, len(jobs), 30)
    finally:
        before.close()

    new = releases.Release(ROOT, "this tree")
    checked = new.command(db, "check", "--handlers", "tests.upgrade.agent_handlers")
    assert checked.returncode == exit_codes.OK, checked.stdout

    assert new.command(db, "migrate").returncode == 0
    db.execute(
        "select supervisor.reschedule_job(array[id], now()) from supervisor.job where headers::text like '%stop%'"
    )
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

    assert db.rows("select id, last_error from supervisor.jobs where status = 'dead'") == []
    for job_id, runs in jobs.items():
        notes = Counter(note for (note,) in db.rows("select note from effects where job_id = %s", [job_id]))
        assert {note: n for note, n in notes.items() if " token " not in note} == {
            f"{who} {call}": 1 for who in runs for call in CALLS
        }
        assert len(tokens(db, job_id)) == len(runs)
        for who, answer in zip(runs, result_of(conn, job_id), strict=True):
            run = answer.split()[-1]
            assert answer == f"1 kg of {who} in run {run}, 2 kg of {who} in run {run}, paid in run {run}"

"""A NUL in the value of a step: later runs get it, and people can read the job, before and after it is done."""

import json

from supervisor import Job, answer_step, handler, signal
from supervisor.testing import drain
from tests.e2e.test_cli import Cli

VALUE = {"a\x00": ["one\x00\x00two", "\\u0000", "\\\x00"]}
IN_HISTORY = {"a\\u0000": ["one\\u0000\\u0000two", "\\u0000", "\\\\u0000"]}


@handler("values.nul")
def reads_nul(job: Job) -> None:
    assert job.step("read", lambda: VALUE) == VALUE
    step = job.step_transaction("write")
    with step as conn:
        conn.execute("select 1")
        step.value = VALUE
    assert job.step("unfit", object) == VALUE
    job.wait_for("go")
    assert step.value == VALUE


def test_a_value_may_hold_nul(db, tmp_path, dashboard):
    cli, page, conn = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo, COLUMNS="200"), dashboard(), db.connect()
    job_id = reads_nul.enqueue(conn).id

    def values():
        texts = [cli("jobs", word, str(job_id)).out for word in ("show", "story")]
        assert not any("\x00" in text for text in texts)
        for text in (texts[0], page.get(f"/jobs/{job_id}").text):
            assert "u0000two" in text
        return [step["value"] for step in json.loads(cli("jobs", "show", "--json", str(job_id)).out)["steps"][:3]]

    assert [ran.status for ran in drain(conn)] == ["dead"]
    answer_step(conn, job_id, "unfit", VALUE)
    assert [ran.event for ran in drain(conn)] == ["waiting"]
    assert values() == [VALUE] * 3
    signal(conn, "go")
    assert [ran.event for ran in drain(conn)] == ["done"]
    assert values() == [IN_HISTORY] * 3
    assert db.value("select steps::jsonb -> 0 -> 'value' from supervisor.history") == IN_HISTORY

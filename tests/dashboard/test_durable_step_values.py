"""People can read the values of steps before and after a job is done, also long ones and those with a NUL."""

import json

from supervisor import Job, answer_step, handler, signal, workflow
from supervisor.testing import drain
from tests.support.cli import Cli

VALUE = {"a\x00": ["one\x00\x00two", "\\u0000", "\\\x00"]}
IN_HISTORY = {"a\\u0000": ["one\\u0000\\u0000two", "\\u0000", "\\\\u0000"]}


def write(conn):
    conn.execute("select 1")
    return VALUE


@handler("values.nul")
def reads_nul(job: Job) -> None:
    assert job.step("read", lambda: VALUE) == VALUE
    written = job.step_transaction("write", write)
    assert job.step("unfit", object) == VALUE
    job.wait_for("go")
    assert written == VALUE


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


def summarize() -> str:
    return "word " * 200 + "the end"


@workflow("values.long")
def reads_much(job: Job, customer: str) -> None:
    job.step("summarize", summarize)


def test_the_page_of_a_finished_workflow_has_its_arguments_and_results(db, service, dashboard):
    job_id = reads_much.enqueue(db.connect(), customer="Ann Smith").id
    service(handlers=__name__, processes=1)
    db.wait_for("select count(*) from supervisor.history", 1, 30)
    text = dashboard().get(f"/jobs/{job_id}").text
    assert ("Ann Smith" in text, text.count("the end")) == (True, 1)

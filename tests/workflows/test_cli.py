"""Jobs with steps as operators meet them in the shell: what they see, and how they answer, retry and signal."""

import json
import shlex
from collections.abc import Callable
from pathlib import Path

import pytest

from supervisor.core.runtime import exit_codes
from supervisor.core.runtime.suggestions import retry_preview_command
from tests.support.cli import Cli
from tests.support.database import Database
from tests.support.failed_jobs import bury
from tests.support.jobs import enqueue, job
from tests.support.service import Service
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

Start = Callable[..., Service]
HANDLERS = "tests.support.durable_handlers"
ODD = 'it\'s "ü" #1 $HOME'


@pytest.fixture
def cli(db: Database, tmp_path: Path) -> Cli:
    return Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)


def begun(db: Database, job_id: int, *names: str, state: str = "done") -> None:
    """Steps that the job has begun; a name that occurs again is another use of it."""
    for place, name in enumerate(names, 1):
        db.execute(
            "insert into supervisor.step (job_id, name, number, place, kind, state, value, ended_at)"
            ' values (%s, %s, %s, %s, \'step\', %s, \'{"b": 1, "a": ["ü"]}\', now())',
            [job_id, name, names[:place].count(name), place, state],
        )


def left(db: Database, job_id: int) -> list[str]:
    asked = "select name || number from supervisor.step where job_id = %s order by place"
    return [name for (name,) in db.rows(asked, [job_id])]


def test_an_operator_sends_messages_and_sees_those_that_wait(cli: Cli, db: Database) -> None:
    [job_id] = enqueue(db, "k")
    assert cli("jobs", "send", str(job_id), ODD, '{"ok": false}').out == "sent\n"
    assert cli("jobs", "send", str(job_id), "t", "--json").document == {"id": job_id, "topic": "t"}
    shown = cli("jobs", "show", str(job_id)).out
    assert "Messages not received: 2" in shown
    assert '{"ok":false}' in shown
    listed = cli("jobs", "show", str(job_id), "--json").document["messages"]
    assert [(one["topic"], one["value"]) for one in listed] == [(ODD, {"ok": False}), ("t", None)]
    cli("jobs", "send", str(job_id), "t", "yes").refused(exit_codes.USAGE, "VALUE-JSON is not JSON")
    cli("jobs", "send", "999", "t").refused(exit_codes.FAILED, "job 999 is unknown")


def test_an_operator_finds_the_messages_of_an_ended_job_and_hands_them_on(cli: Cli, db: Database) -> None:
    [ended], [other] = enqueue(db, "k"), enqueue(db, "k")
    db.execute("select supervisor.send(%s, '[b]line')", [ended])
    db.execute("select supervisor.cancel_job(array[%s::bigint])", [ended])
    assert "[b]line" in cli("jobs", "unreceived").out
    assert cli("jobs", "hand-on", str(ended), str(other)).out == f"1 moved to job {other}\n"
    assert cli("jobs", "unreceived", "--json").document == {"unreceived": []}
    cli("jobs", "hand-on", str(ended), str(other)).refused(exit_codes.FAILED, "has no unreceived messages")


@pytest.mark.parametrize(
    ("flags", "said"), [((), "keep their idempotency keys"), (("--new-keys",), "get new idempotency keys")]
)
def test_a_retry_from_a_step_says_what_becomes_of_the_keys(cli, db, flags, said):
    [job_id] = enqueue(db, "k")
    begun(db, job_id, "charge")
    db.execute("select supervisor.cancel_job(array[%s::bigint])", [job_id])
    notes = cli("jobs", "retry", str(job_id), "--from", "charge", *flags).err
    assert said in notes
    assert "compensated" not in notes
    assert "gather" not in notes
    assert db.rows("select renewed from supervisor.past_step") == [(bool(flags),)]


def test_a_job_that_waits_says_for_what_and_a_signal_lets_it_go_on(cli: Cli, db: Database, service: Start) -> None:
    service(handlers=HANDLERS, processes=1)
    [job_id] = enqueue(db, "d.approval", {"name": ODD})
    wait_until(lambda: job(db, job_id)["waits_for"] == "signal", 10, "it waits")
    shown = cli("jobs", "show", str(job_id)).out
    assert f"waits for  the signal {ODD!r}" in shown
    assert "9999" not in shown, "it waits without a limit"
    story = cli("jobs", "story", str(job_id)).out
    assert f"waiting in step {ODD} for the signal" in story
    assert "9999" not in story
    [step] = cli("jobs", "show", str(job_id), "--json").document["steps"]
    assert (step["state"], step["signal"], step["until"], step["value"]) == ("waiting", ODD, None, None)

    cli("signal", ODD, "{by: ann}").refused(exit_codes.USAGE, "VALUE-JSON is not JSON", "its own quotes")
    cli("signal", "").refused(exit_codes.USAGE, "name: must not be empty")
    cli("signal", "x" * 600).refused(exit_codes.USAGE, "600 bytes", "limit is 512")
    assert cli("signal", ODD, '{"by": "ann"}').out == "sent\n"
    db.wait_for("select status from supervisor.jobs where id = %s", "done", params=[job_id])
    assert cli("jobs", "show", str(job_id), "--json").document["result"] == {"by": "ann"}
    again = cli("signal", ODD, '"no"', "--json")
    assert (again.code, json.loads(again.out)) == (exit_codes.FAILED, {"name": ODD, "first": False})
    assert "keeps its first value" in cli("signal", ODD).err


def test_a_person_answers_for_a_step_in_doubt_with_the_printed_command(cli: Cli, db: Database, service: Start) -> None:
    db.execute("create table charge (key text, job_id bigint)")
    service(handlers=HANDLERS, processes=1, retry_base_s=0.01)
    [job_id] = enqueue(db, "d.pay", {"mode": "doubt"})
    db.wait_for("select status from supervisor.jobs where id = %s", "dead", params=[job_id])
    shown = cli("jobs", "show", str(job_id)).out
    assert "in doubt" in shown
    [printed] = [line for line in shown.splitlines() if "--value JSON" in line]
    command = shlex.split(printed.partition("(")[0])
    assert command == ["supervisor", "jobs", "answer", str(job_id), "pay", "--value", "JSON"]

    cli(*command[1:]).refused(exit_codes.USAGE, "--value is not JSON")
    cli("jobs", "answer", str(job_id), "pay").refused(exit_codes.USAGE, "--value or --again")
    cli("jobs", "answer", str(job_id), "pay", "--again", "--value", "1").refused(exit_codes.USAGE, "one of the two")
    cli("jobs", "answer", str(job_id), "typo", "--again").refused(
        exit_codes.USAGE, f"job {job_id} has no step 'typo' in doubt, only pay"
    )
    cli("jobs", "answer", "999", "pay", "--again").refused(exit_codes.FAILED, "job 999 is not in schema")
    assert cli(*command[1:-1], "70").out == f"job {job_id} queued again\n"
    db.wait_for("select status from supervisor.jobs where id = %s", "done", params=[job_id])
    assert cli("jobs", "show", str(job_id), "--json").document["result"] == 70
    late = cli("jobs", "answer", str(job_id), "pay", "--again")
    assert (late.code, late.out) == (exit_codes.FAILED, "")
    assert f"job {job_id} is done, not dead: nothing was changed" in late.err


def test_a_dead_job_begins_again_at_a_step_or_at_its_start(cli: Cli, db: Database) -> None:
    first, second, third, plain = bury(db, 4)
    begun(db, first, "a", ODD, ODD, "b")
    begun(db, second, *(f"step {number}" for number in range(14)))
    begun(db, third, "a", "b")
    cli("jobs", "retry", str(first), "--from", "typo").refused(
        exit_codes.USAGE, f"job {first} has no step 'typo', only a, {ODD}, {ODD}#2, b"
    )
    cli("jobs", "retry", str(second), "--from", "").refused(exit_codes.USAGE, "step 8, step 9 and 4 more")
    cli("jobs", "retry", str(plain), "--from", "a").refused(exit_codes.USAGE, f"job {plain} has no step yet")
    cli("jobs", "retry", str(first), str(second), "--from", "a").refused(exit_codes.USAGE, f"job {second} has no step")
    assert db.statuses() == {"dead": 4}, "all of a batch or none"
    cli("jobs", "retry", str(first), "--from", "a", "--from-start").refused(exit_codes.USAGE, "one of the two")

    assert cli("jobs", "retry", str(first), "--from", f"{ODD}#2").out == "1 queued again\n"
    assert left(db, first) == ["a1", f"{ODD}1"]
    assert cli("jobs", "retry", str(third), "--from-start").out == "1 queued again\n"
    assert left(db, third) == []
    living = cli("jobs", "retry", str(third), "--from", "a")
    assert (living.code, living.out) == (exit_codes.FAILED, "0 queued again\n")


def test_a_name_stands_for_its_first_use_and_never_for_two(cli: Cli, db: Database) -> None:
    """A step can be called like the second use of another one: then its own number tells them apart."""
    [job_id] = bury(db, 1)
    begun(db, job_id, "a", "a", "a#2", state="begun")
    assert cli("jobs", "answer", str(job_id), "a#2#1", "--value", "3").code == 0
    db.execute("select supervisor.cancel_job(array[%s::bigint])", [job_id])
    assert cli("jobs", "answer", str(job_id), "a", "--value", "1").code == 0
    db.execute("select supervisor.cancel_job(array[%s::bigint])", [job_id])
    assert cli("jobs", "answer", str(job_id), "a#2", "--value", "2").code == 0
    found = db.rows("select name, number, value::text from supervisor.step where job_id = %s order by place", [job_id])
    assert found == [("a", 1, "1"), ("a", 2, "2"), ("a#2", 1, "3")]


def test_the_steps_of_a_done_job_are_shown_from_the_history(cli: Cli, db: Database, service: Start) -> None:
    service(handlers=HANDLERS, processes=1, keep_payload=True)
    [job_id] = enqueue(db, "d.parent", {"count": 2})
    db.wait_for("select status from supervisor.jobs where id = %s", "done", params=[job_id])
    [step] = cli("jobs", "show", str(job_id), "--json").document["steps"]
    children = db.rows("select id from supervisor.jobs where kind = 'd.child' order by id")
    assert (step["name"], step["state"], step["jobs"]) == ("children", "done", [child for (child,) in children])
    assert [value["amount"] for _, value in step["value"]] == ["0", "1"]
    assert "step children: its child jobs are done" in cli("jobs", "story", str(job_id)).out
    assert "d.child" in cli("jobs", "show", str(job_id)).out


def test_a_signal_is_removed(cli: Cli, db: Database) -> None:
    assert cli("signal", ODD, "1").out == "sent\n"
    cli("signal", ODD, "1", "--remove").refused(exit_codes.USAGE, "no value")
    assert cli("signal", ODD, "--remove", "--json").document == {"name": ODD, "removed": True}
    cli("signal", ODD, "--remove").refused(exit_codes.FAILED, "there is no signal")
    assert not db.rows("select from supervisor.signal")


def test_a_dry_run_lists_the_steps_that_would_run_again(cli, db):
    [job_id] = enqueue(db, "k")
    begun(db, job_id, "reserve", ODD, "book", "parts")
    db.execute("update supervisor.step set kind = 'transaction' where name = 'book'")
    db.execute("update supervisor.step set kind = 'jobs' where name = 'parts'")
    db.execute("select supervisor.cancel_job(array[%s::bigint])", [job_id])
    words = shlex.split(retry_preview_command(job_id, ODD))[1:]
    said = cli(*words).err
    assert "reserve" not in said
    assert f"{ODD} runs again, with the same idempotency key" in said
    assert "book writes again" in said
    assert "parts enqueues new child jobs, which have new idempotency keys" in said
    steps = cli(*words, "--new-keys", "--json").document["repeated_steps"]
    assert [(one["step"], one["new_key"]) for one in steps] == [(ODD, True), ("book", True), ("parts", True)]
    assert (job(db, job_id)["status"], db.rows("select from supervisor.past_step")) == ("cancelled", [])


@pytest.mark.parametrize(
    "words",
    ["retry", "retry --dry-run", "retry --from charge", "correct --retry --priority 1", "answer charge --again"],
)
def test_no_command_retries_a_job_that_has_committed_its_transaction(cli, db, words):
    [job_id] = enqueue(db, "k")
    begun(db, job_id, "charge", state="begun")
    db.execute("select supervisor.cancel_job(array[%s::bigint])", [job_id])
    db.execute("update supervisor.dead_letter set status = 'dead', reason = 'committed'")
    command, *options = words.split()
    ran = cli("jobs", command, str(job_id), *options)
    assert ran.code != 0
    assert "has committed its transaction" in ran.err
    assert "neither" not in ran.err
    assert (job(db, job_id)["status"], db.rows("select state from supervisor.step")) == ("dead", [("begun",)])


def test_a_retry_says_why_it_will_not_help(cli, db):
    db.execute("""select supervisor.declare_follow_ups('{"k": {"parameter": "ended", "job": {"kind": "undo"}}}')""")
    [job_id] = enqueue(db, "k")
    begun(db, job_id, "charge")
    db.execute("select supervisor.cancel_job(array[%s::bigint])", [job_id])
    undo = db.value("select id from supervisor.job where kind = 'undo'")
    db.execute("select supervisor.cancel_job(array[%s::bigint])", [undo])
    db.execute("update supervisor.dead_letter set status = 'dead', reason = 'handled'")
    assert f"failure handler job {undo}" in " ".join(cli("jobs", "show", str(job_id)).out.split())
    would = cli("jobs", "retry", str(job_id), "--dry-run")
    assert would.out == "1 queued again\n"
    assert "DRY RUN" in would.err.splitlines()[-1]
    assert would.err.count("nothing was changed") == 1
    said = cli("jobs", "retry", str(job_id)).err
    assert f"is dead or cancelled. Fix the cause, then run `supervisor jobs retry {undo}`" in said
    assert f"`supervisor jobs retry {job_id} --dry-run --from STEP`" in said
    assert db.rows("select parent, failed from supervisor.job_after") == [(undo, "hold")]

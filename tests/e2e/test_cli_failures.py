"""Failures in the shell: each once, with its dead jobs, and one command that retries all of them."""

from pathlib import Path

from supervisor.core.runtime import exit_codes
from supervisor.core.runtime.id_ranges import id_range_of
from tests.support.cli import (
    Cli,
    cli,  # noqa: F401
)
from tests.support.database import Database
from tests.support.failed_jobs import bury
from tests.support.terminal import Terminal


def test_failures_are_listed_and_retried(cli: Cli, db: Database) -> None:  # noqa: F811
    assert cli("jobs", "failures").out == "no job has failed\n"
    bury(db, 3, error="ValueError: order 17 is odd")
    [other] = bury(db, 1, error="KeyError: 'x'")
    listed = cli("jobs", "failures", "--json").document
    [odd] = [one for one in listed["failures"] if one["message"] == "order # is odd"]
    assert (odd["type"], odd["dead"], odd["retried"], odd["kind"]) == ("ValueError", 3, 0, "mail")
    shown = " ".join(cli("jobs", "failures").out.split())
    assert odd["id"] in shown
    assert "KeyError" in shown
    jobs = cli("jobs", "list", "--failure", odd["id"], "--json").document["jobs"]
    assert {one["last_error"] for one in jobs} == {"ValueError: order 17 is odd"}
    assert len(jobs) == 3
    assert cli("jobs", "retry", "--failure", odd["id"], "--dry-run").out.startswith("would retry 3 jobs")
    cli("jobs", "retry", "--failure", "odd").refused(exit_codes.USAGE, "--failure", "12 hexadecimal digits")
    cli("jobs", "retry", "--failure", odd["id"], "-s", "cancelled").refused(exit_codes.USAGE, "--failure")
    assert cli("jobs", "cancel", "--failure", odd["id"], "--yes").out == "0 cancelled\n", "they are dead"
    assert cli("jobs", "retry", "--failure", odd["id"], "--yes").out == "3 queued again\n"
    assert db.rows("select id from supervisor.dead_letter") == [(other,)]


def test_a_long_error_is_marked_as_cut_and_one_job_is_no_trend(cli: Cli, db: Database) -> None:  # noqa: F811
    bury(db, 1, error="ValueError: " + "word " * 60)
    shown = cli("jobs", "failures").out
    assert "…" in shown
    assert "rising" not in shown


def test_a_dry_run_on_a_terminal_claims_no_change(db: Database, tmp_path: Path) -> None:
    words = ["jobs", "retry", str(*bury(db, 1)), "--dry-run"]
    with Terminal(words, tmp_path, {"SUPERVISOR_DATABASE_URL": db.conninfo}) as terminal:
        terminal.shows("a real run would report: 1 queued again")


def test_an_id_of_another_database_is_not_called_deleted(cli: Cli) -> None:  # noqa: F811
    for name, said in {"us": "belongs to another database", "eu": "never existed"}.items():
        assert said in cli("jobs", "show", str(id_range_of(name)[7]), SUPERVISOR_DATABASE_NAME="eu").err


def test_the_event_history_shows_the_offset_of_local_times(cli: Cli, db: Database, tmp_path: Path) -> None:  # noqa: F811
    with Terminal(["jobs", "story", str(*bury(db, 1))], tmp_path, {**cli.env, "TZ": "JST-9"}) as terminal:
        terminal.shows("+09:00")


def test_on_a_terminal_the_doctor_only_counts_the_checks_that_passed(db: Database, tmp_path: Path) -> None:
    def shown(*words: str) -> str:
        with Terminal(["doctor", *words], tmp_path, {"SUPERVISOR_DATABASE_URL": db.conninfo}) as terminal:
            terminal.ends()
            return terminal.text

    short, long = shown(), shown("--verbose")
    assert ("checks passed" in short, "\nok " in short, "no supervisor runs" in short) == (True, False, True)
    assert ("checks passed" in long, "\nok " in long) == (False, True)

"""`supervisor enqueue` beside a running service: what the handler declares counts, and unknown kinds are reported."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.cli import Cli
from tests.support.database import Database
from tests.support.service import Service

pytestmark = pytest.mark.slow


def test_a_job_by_name_gets_the_options_that_the_running_service_declares(
    db: Database, service: Callable[..., Service], tmp_path: Path
) -> None:
    service(processes=1, handlers="tests.e2e.mail_handlers")
    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)
    found = cli("enqueue", "mail.send", "--json").document
    assert found["queue"] == "mail"
    db.wait_for("select status from supervisor.jobs where id = %s", "done", params=[found["id"]])
    assert db.rows("select queue, max_attempts, priority::int from supervisor.jobs") == [("mail", 5, -3)]


def test_a_kind_without_a_handler_is_reported(db: Database, service: Callable[..., Service], tmp_path: Path) -> None:
    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)
    assert cli("enqueue", "mail.sned", "--in", "1h").err == ""  # no service runs, so no kinds are known
    service(processes=1, handlers="tests.e2e.mail_handlers")
    told = cli("enqueue", "mail.sned", "--in", "1h")
    assert "enqueued" in told.out
    assert "no running supervisor has a handler for mail.sned. Did you mean mail.send?" in " ".join(told.err.split())
    assert cli("enqueue", "mail.send", "--in", "1h").err == ""


def test_the_list_and_the_job_show_its_fair_key(db: Database, tmp_path: Path) -> None:
    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)
    cli("enqueue", "mail.send", "--fair-key", "acme")
    assert "fair key: acme" in cli("jobs", "list").out
    assert "fair key acme" in " ".join(cli("jobs", "show", "1").out.split())


def test_commands_store_every_digit_of_a_number(db: Database, tmp_path: Path) -> None:
    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)
    amounts = ["1.123456789012345678", "1.123456789012345679"]
    (tmp_path / "jobs.jsonl").write_text("".join(f'{{"v": {amount}}}\n' for amount in amounts))

    cli("enqueue", "pay", "--unique-key", "{v}", "--lines", str(tmp_path / "jobs.jsonl"))
    cli("schedules", "add", "daily", "pay", f'{{"v": {amounts[0]}}}', "--every", "1d")

    stored = db.rows("select payload ->> 'v', unique_key from supervisor.job order by id")
    assert stored == [(amount, amount) for amount in amounts]
    assert db.value("select payload ->> 'v' from supervisor.schedule") == amounts[0]

"""`supervisor needs` as an operator meets it in an outage of a provider."""

from pathlib import Path

import pytest

from supervisor.core.runtime import exit_codes
from tests.support.cli import Cli
from tests.support.database import Database
from tests.support.needs import reported
from tests.support.queue import Holder


@pytest.fixture
def cli(db: Database, tmp_path: Path) -> Cli:
    return Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)


def test_an_outage_is_shown_and_controlled_from_the_cli(cli: Cli, db: Database) -> None:
    assert cli("needs", "list").out == "no dependency is unavailable\n"
    worker = Holder(db)
    job_id = db.value("select id from supervisor.enqueue('mail', fair_key => 'tenant:7')")
    worker.settle(worker.claim().jobs, "unavailable", reason=reported("stripe"), error="no answer", delay_s=600.0)
    db.rows("select supervisor.pass_gates('-infinity', 100)")
    [found] = cli("needs", "list", "--json").document["needs"]
    assert (found["name"], found["state"], found["waiting"], found["error"]) == ("stripe", "closed", 1, "no answer")
    line = next(line for line in cli("needs", "list").out.splitlines() if "stripe" in line)
    assert "closed" in line
    assert "no answer" in line
    assert "stripe has been unavailable for" in cli("status").out
    assert cli("status", "--json").document["needs"][0]["waiting"] == 1
    assert "waits for need" in cli("jobs", "list").out
    shown = cli("jobs", "show", str(job_id)).out
    assert "stripe, an unavailable dependency" in shown
    assert "tenant:7" in shown
    assert cli("needs", "open", "stripe", "--json").document == {"need": "stripe", "state": "open", "changed": True}

    assert cli("needs", "close", "mail", "--for", "2h", "--by", "ann").out == "mail is closed for 2h\n"
    assert "closed by ann" in cli("needs", "list").out
    assert cli("needs", "open", "mail").out == "mail is open\n"
    assert cli("needs", "open", "mail").out == "mail was not closed\n"
    cli("needs", "close", "").refused(exit_codes.USAGE, "name")
    cli("needs", "close", "mail", "--for", "90d").refused(exit_codes.USAGE, "--for")
    cli("needs", "close", "mail", "--for", "soon").refused(exit_codes.USAGE, "--for")

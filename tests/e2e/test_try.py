"""`supervisor try` runs one job in the foreground, and leaves only what it says."""

from collections.abc import Callable
from pathlib import Path
from typing import Final

import pytest
from cryptography.fernet import Fernet

from supervisor.core.runtime import exit_codes
from tests.support.cli import Cli
from tests.support.database import Database
from tests.support.service import ROOT, Service
from tests.support.terminal import CTRL_C, Terminal

pytestmark = pytest.mark.slow

HANDLERS: Final = "tests.e2e.tried_handlers"


@pytest.fixture
def env(db: Database) -> dict[str, str]:
    return {"SUPERVISOR_DATABASE_URL": db.conninfo, "SUPERVISOR_HANDLERS": HANDLERS}


@pytest.fixture
def cli(env: dict[str, str], tmp_path: Path) -> Cli:
    return Cli(tmp_path, **env)


def test_only_a_done_job_commits_and_only_on_request(cli: Cli, db: Database) -> None:
    tried = cli("try", "write", TRIED_HOOKS="on")
    assert (tried.code, tried.out) == (0, "hook: start\nhook: around write\nwritten in mail\nhook: stop\n"), tried
    assert "write is done, and returned 42\nsupervisor: rolled back" in tried.err

    failed = cli("try", "write", '{"fail": true}', "--commit", TRIED_HOOKS="on")
    assert failed.code == exit_codes.FAILED
    assert "hook: error ZeroDivisionError" in failed.out
    frames = [line.split()[-1] for line in failed.err.splitlines() if line.startswith("  File")]
    assert (frames, "During handling" in failed.err) == (["around", "write", "divide"], False)
    assert (db.statuses(), db.effects()) == ({}, {})

    kept = cli("try", "write", "--commit", "--json").document
    assert (kept["committed"], kept["returned"]) == (True, "42")
    assert (db.statuses(), db.effects()) == ({"done": 1}, {kept["id"]: 1})


def test_a_write_that_could_not_commit_is_no_success(cli: Cli, db: Database) -> None:
    db.execute("create table known (id bigint primary key)")
    db.execute("alter table effects add foreign key (job_id) references known deferrable initially deferred")
    tried = cli("try", "write")
    assert tried.code == exit_codes.FAILED
    assert "violates foreign key constraint" in tried.err


@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        (("wrte",), exit_codes.USAGE, "did you mean write?"),
        (("double", '{"number": "x"}'), exit_codes.USAGE, "was not called"),
        (("write", "--handlers", "nowhere"), exit_codes.CONFIG, "nowhere"),
        (("many", '{"a": 1}'), exit_codes.OK, "batch of 1"),
        (("endless",), exit_codes.UNFINISHED, "snoozes for"),
        (("flaky",), exit_codes.UNFINISHED, "in step divide after ZeroDivisionError"),
        (("flaky", "--skip-waits"), exit_codes.FAILED, "in divide\n"),
        (("order",), exit_codes.UNFINISHED, "--signal approval=JSON"),
        (("order", "--signal", "approval"), exit_codes.UNFINISHED, "in step cool off (--skip-waits"),
    ],
)
def test_each_outcome_has_its_exit_code(cli: Cli, db: Database, words: tuple[str, ...], code: int, said: str) -> None:
    tried = cli("try", *words)
    assert (tried.code, said in tried.out + tried.err, db.statuses()) == (code, True, {}), tried


def test_a_start_hook_that_fails_is_shown(cli: Cli) -> None:
    tried = cli("try", "write", TRIED_HOOKS="broken")
    assert tried.code == exit_codes.CONFIG
    assert "in opened\n" in tried.err


def test_waits_end_for_this_job_alone_and_it_is_stored_encrypted(cli: Cli, db: Database) -> None:
    db.execute("insert into supervisor.job (kind, payload) values ('double', '{\"number\": 9}')")
    words = ("try", "order", "--signal", 'approval="granted"', "--skip-waits", "--commit", "--json")

    tried = cli(*words, SUPERVISOR_PAYLOAD_KEYS=Fernet.generate_key().decode())

    assert tried.document["returned"] == "[2, 4, 'granted']"
    assert db.statuses() == {"done": 3, "queued": 1}
    assert db.value("select count(*) from supervisor.signal") == 0
    assert db.value("select count(*) from supervisor.history h where h::text ~ 'granted' or payload ? 'number'") == 0


@pytest.mark.parametrize("kind", ["stop.plain", "stop.async"])
def test_breakpoints_work_in_handlers_and_steps_beyond_the_timeout(env: dict[str, str], kind: str) -> None:
    with Terminal(["try", kind], ROOT, env) as terminal:
        for secret in (1, 2):
            terminal.shows("(Pdb) ", 2 * secret - 1)
            terminal.type("p secret * 1111\n")
            terminal.shows(f"{secret * 1111}\n(Pdb) ")
            terminal.type("c\n")
        assert terminal.ends() == exit_codes.OK, terminal.text
        assert "is done, and returned 3" in terminal.text
        assert "a worker would have stopped it after 0.001 s" in terminal.text


def test_quitting_the_debugger_is_no_failure_of_the_job(env: dict[str, str]) -> None:
    with Terminal(["try", "stop.plain"], ROOT, env) as terminal:
        terminal.shows("(Pdb) ")
        terminal.type("q\ny\n")  # pdb asks
        assert terminal.ends() == exit_codes.INTERRUPTED, terminal.text


@pytest.mark.parametrize("everything", ["false", "true"])
def test_quitting_commits_nothing_whatever_the_handler_catches(
    env: dict[str, str], db: Database, everything: str
) -> None:
    with Terminal(["try", "stop.caught", f'{{"everything": {everything}}}', "--commit"], ROOT, env) as terminal:
        terminal.shows("(Pdb) ")
        terminal.type("q\ny\n")
        assert terminal.ends() == exit_codes.INTERRUPTED, terminal.text
        assert ("went on" in terminal.text, db.statuses()) == (everything == "true", {})


def test_the_debugger_opens_in_the_failed_task_of_a_group(env: dict[str, str]) -> None:
    with Terminal(["try", "group", "--pdb"], ROOT, env) as terminal:
        terminal.shows("(Pdb) ")
        assert "divide()\n-> return 1 / by" in terminal.text


@pytest.mark.parametrize(
    ("payload", "said"),
    [
        ('{"last": "select 1; commit"}', "COMMIT or ROLLBACK was not sent"),
        ('{"last": "commit", "by": "cursor"}', "COMMIT or ROLLBACK was not sent"),
        ('{"last": "commit", "by": "libpq"}', "the handler ended the transaction"),
    ],
)
def test_a_commit_of_the_handler_keeps_nothing(cli: Cli, db: Database, payload: str, said: str) -> None:
    tried = cli("try", "script", payload)
    assert (tried.code, said in tried.err, db.statuses(), db.effects()) == (exit_codes.FAILED, True, {}, {}), tried


def test_a_handler_that_waits_for_its_own_lock_is_reported(env: dict[str, str]) -> None:
    with Terminal(["try", "locked out"], ROOT, env) as terminal:
        terminal.shows("a worker would have stopped it after 0.5 s")
        terminal.shows("waits for a lock of this job: select pg_advisory_xact_lock(7)")
        terminal.type(CTRL_C)
        assert terminal.ends() == exit_codes.INTERRUPTED, terminal.text


def test_listeners_of_a_session_hear_of_no_commit_that_is_rolled_back(cli: Cli) -> None:
    tried = [cli("try", "listened", *more) for more in ((), ("--commit",))]
    assert [(one.code, one.out) for one in tried] == [(0, ""), (0, "mailed\n")]


def test_the_debugger_opens_where_the_handler_has_raised(env: dict[str, str]) -> None:
    with Terminal(["try", "write", '{"fail": true}', "--pdb"], ROOT, env) as terminal:
        terminal.shows("(Pdb) ")
        terminal.type(CTRL_C)
        terminal.shows("(Pdb) ", 2)
        terminal.type("p by + 777\nq\n")
        assert terminal.ends() == exit_codes.FAILED
        assert "777\n(Pdb)" in terminal.text


@pytest.mark.parametrize("hooks", ["", "on"])
@pytest.mark.parametrize("words", [("hang.plain",), ("hang.async",), ("hang.async", '{"blocks": true}')])
def test_ctrl_c_stops_the_handler_and_shows_where(
    env: dict[str, str], db: Database, words: tuple[str, ...], hooks: str
) -> None:
    with Terminal(["try", *words, "--commit"], ROOT, {**env, "TRIED_HOOKS": hooks}) as terminal:
        terminal.shows("hanging\n")
        terminal.type(CTRL_C)
        assert terminal.ends() == exit_codes.INTERRUPTED, terminal.text
        text = terminal.text
    assert "cleaned up" in text
    assert ", in hang_" in text
    assert ("hook: stop" in text, "hook: error" in text) == (bool(hooks), False)
    assert db.statuses() == {}


def test_a_running_service_goes_on_and_never_gets_the_tried_job(
    env: dict[str, str], cli: Cli, db: Database, service: Callable[..., Service]
) -> None:
    service(handlers=HANDLERS, processes=1)
    with Terminal(["try", "write", '{"fail": true}', "--pdb"], ROOT, env) as terminal:
        terminal.shows("(Pdb) ")
        real = cli("enqueue", "write", "--json").document["id"]  # with the same unique key
        db.wait_for("select status from supervisor.jobs where id = %s", "done", params=[real])
    db.wait_for("select count(*) from pg_stat_activity where datname = current_database() and state ~ 'idle in'", 0)
    assert (db.statuses(), db.effects()) == ({"done": 1}, {real: 1})

"""What handlers log is kept with their jobs, and `supervisor jobs logs` shows it."""

from collections.abc import Callable
from pathlib import Path

from supervisor.core.features.job_logs.queries import job_logs
from tests.support.cli import Cli
from tests.support.database import Database
from tests.support.encryption_keys import KEY
from tests.support.jobs import enqueue, wait_done
from tests.support.roles import Roles
from tests.support.service import Service

Start = Callable[..., Service]
TELLING = "tests.support.telling_handlers"
LOGS = "select count(*) from supervisor.run_log"


def test_lines_are_kept_by_run_and_visible_while_the_job_runs(
    db: Database, roles: Roles, service: Start, tmp_path: Path
) -> None:
    roles.make()
    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=roles.login("reader"))
    one = service(handlers=TELLING, processes=1, name="shop", database_url=roles.login("worker"))
    [silent] = enqueue(db, "l.silent")
    one.wait_event("left behind")
    [long] = enqueue(db, "l.long", {"rows": 500, "until": str(tmp_path / "go")})
    [odd], [tasks], batch = enqueue(db, "l.odd"), enqueue(db, "l.async"), enqueue(db, "l.batch", count=3)
    db.wait_for("select max(logged) from supervisor.run_log", 500, 30)
    shown = cli("jobs", "logs", str(long)).out.splitlines()
    assert (shown[0], shown[101]) == ("attempt 1 on shop/0", "  ... 300 of 500 lines left out")
    assert shown[-1].endswith("shop.mail: row 500")
    (tmp_path / "go").touch()
    wait_done(db, 7)
    assert one.stop() == 0

    conn = db.connect()

    def messages(job_id: int) -> list[str]:
        return [line.message for run in job_logs(conn, db.schema, job_id) for line in run.lines]

    assert messages(long)[-2:] == ["row 500", "the end"]
    assert messages(silent) == []
    assert len(messages(tasks)) == 6
    assert [messages(job_id) for job_id in batch] == [["one call"]] * 3
    runs = cli("jobs", "logs", str(odd), "--json").document["runs"]
    assert [(run["attempt"], run["logged"]) for run in runs] == [(1, 2), (2, 2)]
    assert runs[0]["lines"][0]["fields"] == {"password": "***", "share": "NaN"}
    latest = cli("jobs", "logs", str(odd), "--runs", "1").out
    assert latest.startswith("attempt 2")
    assert "[bold]" in latest
    assert "\x1b" not in latest
    assert "OSError: postgresql://app:***@db/shop is away" in latest
    assert db.value(f"{LOGS} where strpos(lines, 'hunter2') > 0") == 0
    assert "never existed" in cli("jobs", "logs", "999").err


def test_no_job_waits_for_its_lines_and_keys_encrypt_them(db: Database, service: Start, tmp_path: Path) -> None:
    one = service(handlers=TELLING, processes=1, payload_keys=KEY)
    with db.connect(autocommit=False) as holder:
        holder.execute("lock supervisor.run_log")
        [first] = enqueue(db, "l.sync")
        waiting = "select count(*) from pg_stat_activity where datname = current_database() and wait_event = 'relation'"
        db.wait_for(f"{waiting} and application_name = 'pg-supervisor logs'", 1, 30)
        enqueue(db, "l.sync", count=20)
        wait_done(db, 21)
        db.terminate_sessions("pg-supervisor logs")
        one.wait_event("job_logs.delayed", 30)
    db.wait_for(LOGS, 21, 30)
    assert db.value(f"{LOGS} where strpos(lines, 'told.') > 0") == 0
    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo, SUPERVISOR_PAYLOAD_KEYS=KEY)
    assert "encrypted with key" in cli("jobs", "logs", str(first)).out
    assert 'told.standard  way="sync"' in cli("jobs", "logs", str(first), "--decrypt").out


def test_zero_days_store_nothing(db: Database, service: Start) -> None:
    one = service(handlers=TELLING, processes=1, keep_log_days=0)
    enqueue(db, "l.sync")
    wait_done(db, 1)
    assert one.stop() == 0
    assert one.events("told.standard")
    assert db.value(LOGS) == 0

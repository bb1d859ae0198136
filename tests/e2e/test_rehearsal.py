"""Retries that are rehearsed: nothing is written, whatever the handlers do, and the forecast comes true."""

import json
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from supervisor import retry_jobs
from supervisor.core.runtime import exit_codes
from supervisor.rehearsal import GOOD, RehearsalFailed, Rehearsed, grouped, rehearse, traces
from tests.e2e.checksums import checksums
from tests.support import warm
from tests.support.cli import (
    Cli,
    cli,  # noqa: F401
)
from tests.support.database import Database
from tests.support.jobs import dead
from tests.support.service import Service
from tests.support.sizes import FULL
from tests.support.tools import missing

pytestmark = pytest.mark.slow

MODULE = "tests.support.rehearsal_handlers"
JOBS = 1_000 if FULL else 90
KINDS = ("r.sync", "r.async", "r.steps")
Jobs = list[tuple[int, str]]


@pytest.fixture(autouse=True)
def writes(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    db.execute("create table writes (n int)")
    monkeypatch.setenv("EFFECTS_DATABASE_URL", db.conninfo)
    monkeypatch.setattr("subprocess.Popen", warm.Popen)


def run(db: Database, jobs: Jobs) -> dict[int, Rehearsed]:
    found = rehearse(db.conninfo, db.schema, [MODULE], jobs, statement_timeout_s=10)
    return {one.id: one for one in found}


def test_a_dry_run_changes_no_table_whatever_handlers_do(db: Database) -> None:
    kinds = ("r.dies", "r.connects", "r.commits", "r.allowed", "r.hangs", "r.unknown", "r.lacks", "r.sync")
    jobs = [dead(db, kind, '{"n": 1}' if kind in ("r.sync", "r.connects") else "{}", order="k") for kind in kinds]
    jobs.append((10**9, "r.sync"))
    before = checksums(db)
    found = run(db, jobs)
    assert checksums(db) == before
    ends = {one.kind: one.end for one in list(found.values())[:-1]}
    assert ends == {
        "r.dies": "killed", "r.connects": "outside", "r.commits": ends["r.commits"], "r.allowed": "done",
        "r.hangs": "stuck", "r.unknown": "no_handler", "r.lacks": "lacks", "r.sync": "done",
    }  # fmt: skip
    assert ends["r.commits"] in ("fails", "refused")
    assert found[10**9].end == "gone"


@pytest.mark.timeout(600 if FULL else 120)
def test_predictions_for_jobs_that_only_write_to_the_database_come_true(
    db: Database, service: Callable[..., Service]
) -> None:
    jobs = [dead(db, KINDS[n % 3], f'{{"n": {n}}}') for n in range(1, JOBS + 1)]
    before = checksums(db)
    found = run(db, jobs)
    assert checksums(db) == before
    retry_jobs(db.connect(), [job_id for job_id, _ in jobs])
    service(handlers=MODULE, processes=1)
    db.wait_for("select count(*)::int from supervisor.job where attempts = 0 or lease is not null", 0, 120)
    outcome = dict(db.rows("select id, status from supervisor.jobs"))
    assert {job_id: one.status for job_id, one in found.items()} == outcome
    ends = Counter(one.end for one in found.values())
    assert ends["done"] > JOBS // 2 > ends["fails"] > JOBS // 10


def test_the_command_groups_its_output_and_a_canary_stops(
    cli: Cli,  # noqa: F811
    db: Database,
    service: Callable[..., Service],
) -> None:
    env = {"SUPERVISOR_HANDLERS": MODULE, "EFFECTS_DATABASE_URL": db.conninfo}
    for n in (1, 2, 3, 7, 14):
        dead(db, "r.sync", f'{{"n": {n}}}')
    dead(db, "r.connects")
    db.grant_roles(db.schema)
    before = checksums(db)
    shown = cli("jobs", "retry", "--status", "dead", "--rehearse", "50", "--json", **env)
    assert shown.code == exit_codes.FAILED
    assert checksums(db) == before
    ends = [(one["end"], one["jobs"], one["example"]["kind"]) for one in json.loads(shown.out)["ends"]]
    assert ends == [("done", 3, "r.sync"), ("fails", 2, "r.sync"), ("outside", 1, "r.connects")]
    said = cli("jobs", "retry", "--kind", "r.sync", "--rehearse", "50", **env).out
    assert "5 of 5 jobs rehearsed; nothing was changed" in said
    assert "2 would fail again: ValueError: 7 is odd (job" in said
    cli("jobs", "retry", "--status", "dead", "--canary", "5").refused(exit_codes.USAGE, "--canary", "1%")
    cli("jobs", "retry", "--kind", "r.sync", "--canary", "5%", "--rehearse", "1").refused(exit_codes.USAGE, "one of")

    for n in range(20):  # before the service starts: it could claim a job that is not yet dead
        dead(db, "r.async", f'{{"n": {7 if n in (8, 9) else 1}}}')
    service(handlers=MODULE, processes=1)
    stopped = cli("jobs", "retry", "--kind", "r.sync", "--canary", "1%", "--json", **env)
    assert stopped.code == exit_codes.FAILED
    document = json.loads(stopped.out)
    assert (document["state"], document["retried"], document["left"]) == ("stopped", 5, 0)
    stopped = cli("jobs", "retry", "--kind", "r.async", "--canary", "10%")
    assert stopped.code == exit_codes.FAILED
    assert "14 of 20 retried: " in stopped.out  # two, four, eight
    assert "Stopped: 6 jobs stay dead" in stopped.out
    db.wait_for("select count(*)::int from supervisor.dead_letter where kind = 'r.async'", 8)
    db.execute("delete from supervisor.dead_letter where payload ->> 'n' = '7'")
    good = cli("jobs", "retry", "--kind", "r.async", "--canary", "50%")
    assert (good.code, good.out) == (0, "6 of 6 retried: 6 succeeded, 0 failed again\n")


def test_a_blocked_call_is_recognized_behind_a_librarys_own_error(db: Database) -> None:
    [found] = run(db, [dead(db, "r.httpx")]).values()
    assert (found.end, "All connection attempts failed" in found.why) == ("outside", True)


def test_only_a_run_that_gets_through_counts(db: Database) -> None:
    found = run(db, [dead(db, "r.later", json.dumps({"how": how})) for how in ("pause", "snooze", "sleep")])
    assert [(one.end, one.end in GOOD) for one in found.values()] == [
        ("fails", False),
        ("snoozes", False),
        ("waits", True),
    ]
    assert "ValueError: 7 is odd" in next(iter(found.values())).why


def test_a_dry_run_changes_no_file_but_its_temporary_ones(db: Database, tmp_path: Path) -> None:
    upload = tmp_path / "upload"
    upload.write_text("the only copy")
    before = upload.stat()
    ends = {
        **dict.fromkeys(("remove", "write", "create", "move", "chmod", "rmtree"), "files"),
        "caught": "partly", "temporary": "done", "program": "fails", "library": "fails",
        "library, caught": "partly", "unchecked program": "unknown", "temporary, by a program": "unknown",
    }  # fmt: skip
    if not run(db, [dead(db, "r.lacks")]).popitem()[1].files_guarded:
        missing("this kernel has no Landlock")
    found = run(db, [dead(db, "r.files", json.dumps({"how": how, "path": str(upload)})) for how in ends])
    assert dict(zip(ends, (one.end for one in found.values()), strict=True)) == ends
    assert (list(tmp_path.iterdir()), upload.stat().st_ctime_ns) == ([upload], before.st_ctime_ns)
    said = [group.text for group in grouped(found.values())]
    assert any(text.startswith(f"6 tried to change a file, which a dry run blocks: {upload} ") for text in said)


def test_a_job_fails_if_one_of_its_commits_would(db: Database) -> None:
    db.execute("create table parent (id int primary key)")
    db.execute("create table child (id int references parent deferrable initially deferred)")
    child, parent = "insert into child values (1)", "insert into parent values (1)"
    cases = [("select", child), (child, parent), (f"{child}; {parent}", "select"), ("select", f"{child}; {parent}")]
    cases.append((parent, "commit"))  # the check leaves the guard against commits in place
    jobs = [dead(db, "r.deferred", json.dumps({"first": first, "last": last})) for first, last in cases]
    before = checksums(db)
    found = list(run(db, jobs).values())
    assert checksums(db) == before
    assert [one.end for one in found[:4]] == ["fails", "fails", "done", "done"]
    assert found[0].why.startswith('at its commit, ForeignKeyViolation: insert or update on table "child"')


def test_a_dry_run_reports_effects_that_it_cannot_block_or_see(
    db: Database, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = tmp_path / "log"
    monkeypatch.setenv("REHEARSAL_OPEN_FILE", str(log))
    jobs = [
        dead(db, "r.files", json.dumps({"how": how, "path": str(log)})) for how in ("mode, by a program", "open file")
    ]
    program, writer, caught = run(db, [*jobs, dead(db, "r.connects_if_possible")]).values()
    assert (program.end, program.why, writer.end, caught.end) == ("unknown", "chmod", "done", "partly")
    assert caught.why.startswith("OperationalError")
    assert "it is unknown what their subprocesses" in traces([program])
    assert f"files that were already open: {log}" in traces([writer])


def test_handlers_that_cannot_be_imported_are_named(db: Database) -> None:
    with pytest.raises(RehearsalFailed, match="no_such_module"):
        rehearse(db.conninfo, db.schema, ["no_such_module"], [(1, "k")], statement_timeout_s=10)

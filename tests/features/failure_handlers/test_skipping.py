"""Jobs can be cancelled or deleted without their compensations, as the procedure for a restore does."""

import shlex
import subprocess

import pytest

from supervisor import Ended, Retry, cancel_jobs, delete_jobs, enqueue, handler, retry_jobs, signal
from supervisor.core.control.job_commands import CancelJobs, DeleteJobs
from supervisor.schedules import add_schedule
from tests.features.failure_handlers.previews import effects
from tests.features.failure_handlers.sagas import status
from tests.features.failure_handlers.tenants import Tenant
from tests.restores.manual_commands import commands_of_manual
from tests.support.cli import cli  # noqa: F401
from tests.support.registry import own_registry  # noqa: F401
from tests.support.servers import find_programs, server_account

# ruff: noqa: F811 - the fixtures

HANDLERS = "tests.features.failure_handlers.restored_handlers"
UNFINISHED = "select count(*) from supervisor.job"


@pytest.fixture
def tenant(db):
    tenant = Tenant(db, through="dead")
    tenant.errors["migrate"] = Retry(after=600)
    assert tenant.work() == ["charge", "create"]
    return tenant


@pytest.mark.parametrize(("command", "function"), [(CancelJobs, cancel_jobs), (DeleteJobs, delete_jobs)])
def test_nothing_runs_for_the_jobs_that_end_with_it(db, tenant, command, function):
    @handler("apologize")
    def apologize(ended: Ended) -> None:
        tenant.did.append("apology")

    @handler("welcome", when_dead=apologize)
    def welcome() -> None: ...

    enqueue(tenant.conn, "welcome", after=[tenant.id], after_failed="cancel")
    tenant.work()
    assert effects(db, command(skip_compensation=True), [tenant.id]).keys() == {
        (None, "handler_skipped"),
        *((step, "not_compensated") for step in ("charge", "parts", "create")),
    }
    assert function(tenant.conn, kind="tenant", skip_compensation=True) == (1, 0)
    assert (tenant.work(), db.value(UNFINISHED)) == ([], 0)


def test_a_retry_resumes_the_family_and_restores_its_compensations(tenant):
    cancel_jobs(tenant.conn, tenant.id, skip_compensation=True)
    retry_jobs(tenant.conn, tenant.id)
    assert tenant.work() == []
    cancel_jobs(tenant.conn, tenant.id)
    assert tenant.work() == ["undo create", "undo charge"]


def test_the_workflow_above_is_still_compensated_and_the_preview_says_so(db, tenant):
    child = tenant.job("database")
    assert ("charge", "parent_compensated") in effects(db, CancelJobs(skip_compensation=True), [child])
    cancel_jobs(tenant.conn, child, skip_compensation=True)
    assert tenant.work() == ["undo charge"]


@pytest.mark.pg("18")  # the version of pg_restore
def test_the_procedure_for_a_restore_refunds_no_shipped_order(db, service, cli, tmp_path):
    conn, programs, dump = db.connect(), find_programs(18, server_account()), tmp_path / "dump"
    db.execute("create table effect (what text)")
    waiting, running = (enqueue(conn, "order.fulfil", {"charge": charge}).id for charge in ("fast", "slow"))
    before = service(handlers=HANDLERS, processes=1)
    db.wait_for("select count(*) from effect", 3, 60)
    add_schedule(conn, "order.remind", "order.remind", cron="0 0 1 1 *")
    subprocess.run([programs / "pg_dump", "-Fc", "--schema=supervisor", "-f", dump, db.conninfo], check=True)
    db.execute("insert into effect values ('backup')")
    signal(conn, "shipped")
    db.wait_for(UNFINISHED, 0, 60)
    before.stop()
    db.execute("drop schema supervisor cascade; delete from effect")
    subprocess.run([programs / "pg_restore", "-d", db.conninfo, dump], check=True)
    db.execute("update supervisor.session set expires_at = now(); update supervisor.job set finish_by = now()")
    db.execute("update supervisor.schedule set next_at = '2026-01-01Z', plan_from = null")

    procedure = commands_of_manual(lost_at=db.value("select now()"), ids=[waiting, running])
    procedure = [line.replace("--prefix beat:", "--prefix order.") for line in procedure]  # its reminder has no key
    *skipped, listed, previewed, cancelled = (cli(*shlex.split(line)[1:], COLUMNS="200") for line in procedure)
    assert (listed.out.count("order.fulfil"), listed.out.count("parcel.book"), cancelled.code) == (2, 1, 0)
    assert ["order.remind" in ran.out for ran in skipped] == [True, True]
    assert "step 'charge' is not reversed" in previewed.err
    service(handlers=HANDLERS, processes=1, lease_s=6)
    db.wait_for(UNFINISHED, 0, 90)
    assert db.rows("select what from effect") == []
    assert "without its compensations" in cli("jobs", "story", str(running), COLUMNS="200").out
    assert status(db, waiting) == "cancelled"
    assert db.value("select fired from supervisor.schedule") == 0

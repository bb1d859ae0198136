"""With SUPERVISOR_FIRE_SCHEDULES off, a supervisor declares schedules and runs their jobs, but fires none."""

from supervisor.tools.doctor import Level, Thresholds
from tests.doctor.conftest import Patient
from tests.support.cli import Cli
from tests.support.jobs import wait_done
from tests.support.service import ROOT
from tests.support.waiting import wait_until

HANDLERS = """
from supervisor import handler

@handler("report", every=1)
def report(): ...
"""
NOTICE = "no supervisor fires schedules"


def test_schedules_fire_only_by_hand_or_through_another_supervisor(db, service, tmp_path):
    (tmp_path / "reports.py").write_text(HANDLERS)
    options = {"handlers": "reports", "processes": 1, "env": {"PYTHONPATH": f"{ROOT}:{tmp_path}"}}
    cli, patient = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo), Patient(db)
    db.execute("select supervisor.add_schedule('added', 'report', every => '1 s')")
    staging = service(fire_schedules="off", health_port="auto", watch_every_s=0.5, **options)

    db.wait_for("select count(*)::int from supervisor.schedule where next_at < now() - interval '2 s'", 2)
    assert db.statuses() == {}
    wait_until(lambda: staging.metric("supervisor_schedules", state="open") == 2)
    assert staging.metric("supervisor_schedule_overdue_seconds") == 0
    assert NOTICE in cli("schedules", "list").out
    patient.finds("schedules", Level.NOTE, NOTICE)
    patient.sees_nothing("schedules", Level.PROBLEM, limits=Thresholds(waited_s=0.0))
    cli("schedules", "run", "report")
    wait_done(db, 1)

    service(**options)
    db.wait_for("select count(*)::int from supervisor.schedule where fired > 0", 2)
    assert NOTICE not in cli("schedules", "list").out
    patient.sees_nothing("schedules", Level.NOTE, NOTICE)

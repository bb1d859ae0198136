"""A workflow whose version is rolled back is reported before and after the rollback, and resumes with that version."""

import json

from supervisor import enqueue, send, signal
from tests.dashboard.conftest import dashboard  # noqa: F401
from tests.features.failure_handlers.trips import COUNT, HANDLERS
from tests.support.cli import cli  # noqa: F401
from tests.support.waiting import wait_until

# ruff: noqa: F811 - the fixtures


def test_every_front_end_names_the_missing_version(db, service, cli, dashboard):
    db.execute("create table effect (trip integer, what text)")
    job_id = enqueue(conn := db.connect(), "trip", {"trip": 1}).id
    running = service(handlers=HANDLERS, processes=1, env={"TEST_VERSION": "2"})
    db.wait_for(COUNT + "waits_for = 'signal'", 1)
    assert cli("jobs", "show", str(job_id), "--json").document["missing_version"] is None
    checked = cli("check", "--handlers", HANDLERS, "--json")
    assert (checked.code, [one["check"] for one in json.loads(checked.out)["findings"]]) == (3, ["version"])
    running.stop()

    running = service(handlers=HANDLERS, processes=1)
    wait_until(lambda: cli("jobs", "show", str(job_id), "--json").document["missing_version"] == 2)
    shown = " ".join(cli("jobs", "show", str(job_id)).out.split())
    assert "a deploy with version 2" in shown
    assert "forecast" not in shown
    page = dashboard()
    for said in (cli("doctor", "--json").out, page.get("/").text, page.get(f"/jobs/{job_id}").text):
        assert "started under version 2" in said
    send(conn, job_id, "wish")
    running.stop()

    signal(conn, "approval")
    service(handlers=HANDLERS, processes=1, env={"TEST_VERSION": "2"})
    db.wait_for(COUNT + "status = 'done'", 1)

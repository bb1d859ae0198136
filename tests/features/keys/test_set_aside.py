"""A key that maintenance has set aside is named wherever an operator looks."""

import json
import re

from tests.support.cli import Cli
from tests.support.jobs import enqueue, wait_done
from tests.support.waiting import wait_slowly


def test_the_job_the_doctor_and_the_metrics_name_the_key_and_the_remedy_ends_its_pause(db, service, tmp_path):
    [held] = enqueue(db, "t.effect", rate_key="the api", rate_limit=5, rate_period=1)
    [other] = enqueue(db, "t.effect", ordering_key="the api")
    db.execute("insert into supervisor.set_aside values ('gates', '4 the api', '15 min', now() + '15 min')")
    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)

    assert re.search(r"set aside +rate the api \(next attempt in 1\d", cli("jobs", "show", str(held)).out)
    assert [one["name"] for one in cli("jobs", "show", str(held), "--json").document["set_aside"]] == ["rate the api"]
    assert cli("jobs", "show", str(other), "--json").document["set_aside"] == []

    one = service(processes=1, watch_every_s=0.2, health_port="auto")
    wait_slowly(lambda: one.metric("supervisor_set_aside_seconds", item="rate the api") == 900, 30, "it is listed")
    [found] = [each for each in json.loads(cli("doctor", "--json").out)["findings"] if each["check"] == "set-aside"]
    assert (found["level"], "rate the api (next attempt in" in found["what"]) == ("warning", True)

    db.execute(found["remedy"].split("`")[1])
    wait_done(db, 2, 30)
    wait_slowly(lambda: 'item="rate the api"' not in one.get("/metrics")[1], 30, "it is no longer listed")

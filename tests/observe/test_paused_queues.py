"""The backlog alert and the autoscaling query ignore a paused queue that has no label of its own."""

import json
import subprocess

import yaml

from tests.support.jobs import enqueue
from tests.support.service import ROOT
from tests.support.tools import require
from tests.support.waiting import wait_until

OLDEST = "supervisor_queue_oldest_seconds"
FIRING = 'count(ALERTS{alertname="SupervisorJobsWaiting", alertstate="firing"}) or vector(0)'


def evaluate(page, folder, *, is_late):
    """Check whether the shipped rules and query see a wait of hours, if the metrics stay as on this *page*."""
    require("promtool", "prometheus")
    scaler = yaml.safe_load((ROOT / "deploy/kubernetes/components/scale-keda-prometheus/scaledobject.yaml").read_text())
    scales_up = f"({scaler['spec']['triggers'][0]['metadata']['query']}) > bool 3600"
    samples = [line.rsplit(" ", 1) for line in page.splitlines() if line.startswith("supervisor_queue_")]
    test = {
        "interval": "1m",
        "input_series": [{"series": series, "values": f"{value}+0x10"} for series, value in samples],
        "promql_expr_test": [
            {"expr": query, "eval_time": "10m", "exp_samples": [{"value": int(is_late)}]}
            for query in (FIRING, scales_up)
        ],
    }
    rules = str(ROOT / "deploy/prometheus/supervisor.rules.yml")
    (folder / "test.yml").write_text(json.dumps({"rule_files": [rules], "tests": [test]}))
    result = subprocess.run(["promtool", "test", "rules", folder / "test.yml"], capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr


def test_a_paused_queue_is_counted_but_does_not_age_the_other_queues(db, service, tmp_path):
    for queue in ("tenant-1", "named"):
        db.execute("select supervisor.pause_queue(%s)", [queue])
        enqueue(db, "t.noop", queue=queue)
    db.execute("update supervisor.job set run_at = now() - interval '2 hours'")
    enqueue(db, "t.noop", queue="tenant-2")
    supervisor = service(processes=1, queues="named", health_port="auto", watch_every_s=0.5)

    wait_until(lambda: supervisor.metric("supervisor_queue_jobs", queue="other", status="due") == 2)
    assert 0 < supervisor.metric(OLDEST, queue="other") < 3600 < supervisor.metric(OLDEST, queue="named")
    paused = supervisor.get("/metrics")[1]
    db.execute("select supervisor.resume_queue('tenant-1')")
    wait_until(lambda: supervisor.metric(OLDEST, queue="other") > 3600)

    evaluate(paused, tmp_path, is_late=False)
    evaluate(supervisor.get("/metrics")[1], tmp_path, is_late=True)

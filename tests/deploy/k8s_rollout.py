"""Rollouts under load on a real cluster: `python -m tests.deploy.k8s_rollout --kubeconfig FILE --image NAME:TAG`.

    --install helm        helm install -----> helm upgrade -----> helm rollback ---------> verdict
    --install kustomize   kubectl apply -k -> rollout restart --> the chart takes over --> verdict
                                            '------- jobs at a steady rate -------'

With `--from-image`, Helm first installs the published release, so the upgrade migrates and the rollback goes back.

It needs `make deploy-tools`, and a test cluster that has or can pull the image and postgres:18. It works in a new
namespace and deletes that at the end.

Right: every job ran once (each run commits a row at its start) and is done, with one attempt and no crash. Each step
replaced all pods, and each old pod had run jobs and logged the end of its drain. The last line is JSON; the exit code
says whether it was right.
"""

import argparse
import contextlib
import json
import random
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any, Final

import psycopg

from supervisor.core.runtime.version import VERSION
from tests.deploy.cluster import PATIENCE, Cluster
from tests.deploy.shipped import tool
from tests.support.waiting import wait_until

EFFECTS: Final = "create table public.effects (job_id bigint not null, pod text not null)"
Connection = psycopg.Connection[tuple[Any, ...]]
Step = Callable[[], object]


def load(conn: Connection, rate: float, lengths_s: tuple[float, float], ended: threading.Event) -> int:
    """Add *rate* jobs a second until *ended*; returns their number."""
    began, sent = time.monotonic(), 0
    while not ended.wait(0.1):
        due = int((time.monotonic() - began) * rate) - sent
        if jobs := [{"kind": "d.note", "payload": {"seconds": random.uniform(*lengths_s)}} for _ in range(due)]:
            conn.execute("select from supervisor.enqueue_many(%s::jsonb)", [json.dumps(jobs)])
            sent += due
    return sent


def drain_s(log: str) -> float | None:
    """How long the drain in a pod's *log* took; None if the pod ended before it had drained and stopped."""
    events = [json.loads(line) for line in log.splitlines() if line.startswith("{")]
    at = {one["event"].removeprefix("supervisor."): datetime.fromisoformat(one["timestamp"]) for one in events}
    if not {"draining", "drained", "stopped"} <= at.keys():
        return None
    return round((at["drained"] - at["draining"]).total_seconds(), 1)


def roll(cluster: Cluster, conn: Connection, step: Step) -> dict[str, Any]:
    """Take a *step* that replaces the pods, as soon as each of them runs jobs."""
    old = cluster.kubectl("get", "pods", "-l", "app.kubernetes.io/component=supervisor", "-o", "name").split()
    busy = "select distinct 'pod/' || pod from effects"
    wait_until(lambda: set(old) <= {pod for [pod] in conn.execute(busy)}, 120, "each pod runs jobs")
    with ThreadPoolExecutor(len(old)) as readers, contextlib.ExitStack() as stack:
        followers = [stack.enter_context(cluster.following("logs", "--follow", "--tail=1", pod)) for pod in old]
        logs = [readers.submit(one.communicate) for one in followers]
        began = time.monotonic()
        step()
        cluster.kubectl("rollout", "status", "deployment/supervisor", PATIENCE)
        took = time.monotonic() - began
        cluster.kubectl("wait", "--for=delete", *old, PATIENCE)
        texts = [log.result(60)[0] for log in logs]
    for pod, text in zip(old, texts, strict=True):  # these logs are gone with their pods
        for line in text.splitlines():
            if '"level": "info"' not in line:
                print(pod, line, flush=True)
    releases = [release for [release] in conn.execute("select distinct version from supervisor.parent")]
    return {"took_s": round(took, 1), "drains_s": [drain_s(text) for text in texts], "releases": releases}


def install(cluster: Cluster, how: str, from_image: str | None) -> dict[str, Step]:
    """Install the service; returns the steps to take under load."""
    if how == "helm":
        if from_image:
            cluster.install_published(from_image)
        else:
            cluster.apply_chart()
        return {
            "upgrade": partial(cluster.apply_chart, "--set=settings.SUPERVISOR_PREFETCH=30"),
            "rollback": partial(cluster.helm, "rollback", "supervisor"),
        }
    cluster.apply_kustomization()
    cluster.kubectl("rollout", "status", "deployment/supervisor", PATIENCE)
    return {
        "restart": partial(cluster.kubectl, "rollout", "restart", "deployment/supervisor"),
        "takeover": cluster.take_over,
    }


def arguments() -> argparse.Namespace:
    """The command line. No cluster is a default."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kubeconfig", type=Path, required=True, help="its current context is the test cluster")
    parser.add_argument("--image", required=True, help="the service's image, as NAME:TAG")
    parser.add_argument("--from-image", help="the image of the published release, as NAME:TAG")
    parser.add_argument("--install", choices=("helm", "kustomize"), default="helm")
    parser.add_argument("--helm", help="another helm than that of `make deploy-tools`")
    parser.add_argument("--rate", type=float, default=50, help="jobs a second")
    parser.add_argument("--job", type=float, nargs=2, default=(0.5, 3.0), help="shortest and longest job, seconds")
    parser.add_argument("--keep", action="store_true", help="leave the namespace there")
    words = parser.parse_args()
    if not words.kubeconfig.is_file():
        parser.error(f"--kubeconfig: {words.kubeconfig} is not a file")
    for image in (words.image, words.from_image):
        if image is not None and ":" not in image.rpartition("/")[2]:
            parser.error(f"the image {image!r} has no tag")
    if words.from_image and words.install != "helm":
        parser.error("--from-image needs --install helm")
    return words


def main() -> int:
    """Install, load, roll, judge."""
    words = arguments()
    cluster = Cluster(words.kubeconfig, words.image, words.helm or tool("helm"))
    print(f"namespace {cluster.namespace}", flush=True)
    with cluster.prepared(keep=words.keep) as address, psycopg.connect(address, autocommit=True) as conn:
        conn.execute(EFFECTS)
        steps = install(cluster, words.install, words.from_image)
        ended = threading.Event()
        with ThreadPoolExecutor(1) as producer:
            sent = producer.submit(load, conn, words.rate, words.job, ended)
            try:
                rolled = {name: roll(cluster, conn, step) for name, step in steps.items()}
            finally:
                ended.set()
        wait_until(lambda: not conn.execute("select 1 from supervisor.job limit 1").fetchall(), 120, "no job is left")
        verdict = judge(conn, sent.result())
    verdict["right"] &= all(None not in step["drains_s"] for step in rolled.values())
    if words.from_image:
        verdict["right"] &= rolled["upgrade"]["releases"] == [VERSION] and VERSION not in rolled["rollback"]["releases"]
    print(json.dumps(verdict | rolled))
    return 0 if verdict["right"] else 1


def judge(conn: Connection, sent: int) -> dict[str, Any]:
    """What the database says of the jobs."""
    [row] = conn.execute(
        "select count(*)::int, count(*) filter (where attempts = 1)::int, coalesce(sum(crashes), 0)::int "
        "from supervisor.jobs where status = 'done'"
    ).fetchall()
    done, first_time, crashes = row
    [runs] = conn.execute(
        "select count(*)::int, count(distinct job_id)::int, count(distinct pod)::int from effects"
    ).fetchall()
    return {
        "right": done == first_time == sent == runs[0] == runs[1] and crashes == 0,
        "jobs": sent,
        "done": done,
        "attempts_1": first_time,
        "crashes": crashes,
        "runs": runs[0],
        "pods": runs[2],
    }


if __name__ == "__main__":
    sys.exit(main())

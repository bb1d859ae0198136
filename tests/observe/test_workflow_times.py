"""The histograms of steps and workflows: what they count, and which labels they have."""

import re
from collections.abc import Callable
from itertools import product
from pathlib import Path
from string import ascii_lowercase

from supervisor import enqueue, send, signal
from supervisor.core.metrics import StepLabels, register_labels
from tests.support import proc
from tests.support.database import Database
from tests.support.service import Service
from tests.support.waiting import wait_slowly

Start = Callable[..., Service]
HANDLERS = "tests.observe.workflow_handlers"
NAMES = ["".join(letters) for letters in product(ascii_lowercase, repeat=2)]


def steps(service: Service, kind: str) -> dict[tuple[str, str], float]:
    line = rf'^supervisor_step_seconds_count\{{kind="{kind}",step="(.*)",step_kind="(\w+)"\}} (\S+)$'
    found = re.findall(line, service.get("/metrics")[1], re.MULTILINE)
    return {(name, step_kind): float(count) for name, step_kind, count in found}


def test_each_step_is_timed_once_and_a_wait_and_a_workflow_span_their_runs(db: Database, service: Start) -> None:
    one, conn = service(handlers=HANDLERS, processes=1), db.connect()
    order = enqueue(conn, "w.order")
    enqueue(conn, "w.isolated")
    send(conn, order, "verdict7")
    db.wait_for("select count(*) from supervisor.jobs where waits_for = 'signal'", 1, 20)
    db.execute("update supervisor.step set began_at = began_at - interval '2 days' where kind = 'signal'")
    db.execute("update supervisor.job set created_at = created_at - interval '9 days' where kind = 'w.order'")
    signal(conn, "approval:ann@example.com")
    wait_slowly(lambda: one.metric("supervisor_workflow_seconds_count") >= 2, 20, "both workflows are timed")

    assert steps(one, "w.order") == {
        ("mail:*", "step"): 3, ("book", "transaction"): 1, ("cool", "sleep"): 1, ("labels", "jobs"): 1,
        ("approval:*", "signal"): 1, ("verdict#", "message"): 1,
    }  # fmt: skip
    assert steps(one, "w.isolated") == {("alone", "step"): 1, ("cool", "sleep"): 1}
    assert one.metric("supervisor_step_seconds_count") == one.metric("supervisor_steps_total")
    assert one.metric("supervisor_step_seconds_sum", step="approval:*") // 86_400 == 2
    assert [one.metric("supervisor_step_seconds_bucket", step="cool", le=le) for le in ("0.5", "900.0")] == [0, 2]
    assert one.metric("supervisor_workflow_seconds_sum", kind="w.order") // 86_400 == 9
    for le, count in (("0.5", 0), ("900.0", 1)):
        assert one.metric("supervisor_workflow_seconds_bucket", kind="w.isolated", le=le) == count
    assert one.metric("supervisor_workflow_seconds_count", kind="w.plain") == 0
    assert "example.com" not in one.get("/metrics")[1]


def test_a_new_worker_adds_no_names_to_the_fifty_of_a_kind(db: Database, service: Start) -> None:
    one, conn = service(handlers=HANDLERS, processes=1), db.connect()
    enqueue(conn, "w.names", {"names": NAMES[:40]})
    wait_slowly(lambda: one.metric("supervisor_workflow_seconds_count") == 1, 20, "the first workflow is timed")
    proc.kill(one.worker_pids()[0])
    enqueue(conn, "w.names", {"names": [*NAMES[40:80], NAMES[0]]})
    wait_slowly(lambda: one.metric("supervisor_workflow_seconds_count") == 2, 20, "the second workflow is timed")

    counts = dict.fromkeys(NAMES[:50], 1) | {NAMES[0]: 2, "other": 30}
    assert steps(one, "w.names") == {(name, "step"): count for name, count in counts.items()}


def test_workers_agree_on_the_names_of_each_kind(tmp_path: Path) -> None:
    register_labels("kind", ["w.names"])
    (tmp_path / "step-labels").write_text('\n["w.names", "the disk was fu')
    workers = [StepLabels(str(tmp_path)) for _ in range(3)]
    given = [workers[number % 3].label("w.names", name) for number, name in enumerate(NAMES)]

    assert given == [*NAMES[:50], *["other"] * (len(NAMES) - 50)]
    assert all([worker.label("w.names", name) for name in NAMES] == given for worker in workers)
    assert len((tmp_path / "step-labels").read_text().splitlines()) == 2 + 50
    assert workers[0].label("another kind", NAMES[-1]) == NAMES[-1]


def test_a_name_that_cannot_be_shared_is_other(tmp_path: Path) -> None:
    assert StepLabels(str(tmp_path / "removed")).label("w.names", "charge") == "other"

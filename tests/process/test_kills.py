"""Workers are killed at random moments under load: no job is lost, and only a job that ran alone is charged.

    feeder --jobs--> queue --> 4 workers and their extra workers <--SIGKILL, one after the other--

Each job notes `start` and `done` by a connection of its own, with the pid it ran in. So what ran where when
a worker died is known without asking the service.

Each round kills a regular worker, and an extra worker if one is busy. A kill may quarantine a kind, which then leaves
the regular workers. So each round brings two new kinds.
"""

import contextlib
import json
import os
import random
import signal
import statistics
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection
from functools import partial

import pytest

from tests.support.database import Database
from tests.support.service import Service
from tests.support.sizes import FULL, within
from tests.support.waiting import wait_until

Start = Callable[..., Service]
ROUNDS = 100 if FULL else 6
QUEUE_DEPTH = 60
LONGEST_S = 0.1 if FULL else 0.2  # of a job: long ones keep as many workers busy for less
# Limits of the maximum and the median. The promise is 1 s.
CLAIMS_AGAIN_WITHIN_S, HALF_WITHIN_S = within(5), within(1)


class Feeder:
    """Keeps the queue filled from a thread, with equal parts of async and sync jobs."""

    def __init__(self, db: Database, rng: random.Random) -> None:
        self._db = db
        self._conn = db.connect()
        self._rng = rng
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, name="feeder", daemon=True)
        self.count = 0
        self.round = 0

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._over.set()
        self._thread.join(10)

    def _run(self) -> None:
        while not self._over.wait(LONGEST_S / 5):
            row = self._conn.execute("select count(*)::int from supervisor.job where lease is null").fetchone()
            assert row is not None
            missing = QUEUE_DEPTH - row[0]
            jobs = [self._job() for _ in range(missing)]
            if jobs:
                self._conn.execute("select from supervisor.enqueue_many(%s::jsonb)", [json.dumps(jobs)])
                self.count += len(jobs)

    def _job(self) -> dict[str, object]:
        kind = self._rng.choice([f"k.loop{self.round}", f"k.thread{self.round}"])
        return {"kind": kind, "payload": {"seconds": self._rng.uniform(0.0, LONGEST_S)}, "max_crashes": 1000}


def stop_busy_process(db: Database, rng: random.Random, among: Collection[int]) -> int | None:
    """Stop a random one of these processes in the middle of a job. None if that has failed."""
    busy = "select pid from effects group by pid having sum(case note when 'start' then 1 else -1 end) > 0"
    if not (found := [pid for (pid,) in db.rows(busy) if pid in among]):
        return None
    with contextlib.suppress(ProcessLookupError):  # the worker of a suspect exits after its job
        os.kill(pid := rng.choice(found), signal.SIGSTOP)
        if (pid,) in db.rows(busy):
            return int(pid)
        os.kill(pid, signal.SIGCONT)
    return None


@pytest.mark.timeout(400)
@pytest.mark.parametrize("concurrency", [10, 1])
def test_random_kills_lose_nothing_and_charge_only_the_culprit(
    concurrency: int, db: Database, service: Start, report: Callable[[str], None]
) -> None:
    """Kills of 4 workers. With concurrency 1, crashes over all jobs are the kills that hit a running job."""
    rng = random.Random()
    one = service(
        handlers="tests.process.kill_handlers",
        processes=4,
        concurrency=concurrency,
        prefetch=10,
        restart_budget=10_000,
        retry_base_s=0.01,
        retry_cap_s=0.05,
    )
    feeder = Feeder(db, rng)
    feeder.start()
    killed: dict[int, tuple[int | None, float]] = {}  # pid -> slot (None for an extra worker), when

    def kill(pid: int, slot: int | None) -> None:
        killed[pid] = (slot, time.time())
        os.kill(pid, signal.SIGKILL)
        one.wait_event("worker.recovered", 20, pid=pid)

    for _ in range(ROUNDS):
        time.sleep(rng.uniform(0.0, 0.25))  # the moment of the kill is random
        slots = {pid: slot for slot, pid in one.workers().items()}
        pid = wait_until(partial(stop_busy_process, db, rng, slots), 60, "a regular worker runs a job")
        readies = len(one.events("worker.ready", slot=slots[pid]))
        kill(pid, slots[pid])
        one.wait_event("worker.ready", 20, slot=slots[pid], count=readies + 1)
        extras = {int(event["pid"]) for event in one.events("extra_worker.started")}
        if extra := stop_busy_process(db, rng, extras - killed.keys()):
            kill(extra, None)
        feeder.round += 1
    db.wait_for("select count(distinct pid)::int from effects where pid = any(%s)", 4, 60, [one.wait_workers(4)])
    went_on = "select count(*) >= %s from effects where at > to_timestamp(%s)"
    db.wait_for(went_on, True, 60, [QUEUE_DEPTH, time.time()])
    feeder.stop()
    db.wait_for("select count(*)::int from supervisor.job", 0, 120)
    assert one.stop() == 0

    # Nothing lost, nothing left.
    assert db.statuses() == {"done": feeder.count}
    assert len(db.effects("done")) == feeder.count
    assert db.value("select count(*)::int from supervisor.session where closed_at is null") == 0
    assert db.rows("select id, attempts from supervisor.history where attempts <> 1") == [], "a death spends no attempt"

    # Charges.
    recovered = {int(event["pid"]): event for event in one.events("worker.recovered")}
    for pid in (
        recovered.keys() - killed.keys()
    ):  # on a slow machine, an extra worker may leave an outcome to the parent
        assert "role" in one.wait_event("worker.exited", pid=pid), "only an extra worker exits by itself"
        assert not recovered[pid].keys() & {"crashed", "suspect", "interrupted"}, recovered[pid]
    charges = Counter(int(event["charged_job"]) for event in recovered.values() if event["charged_job"] is not None)
    crashes: dict[int, int] = dict(db.rows("select id, crashes from supervisor.history where crashes > 0"))
    assert crashes == dict(charges), "each charge is one crash of that job, and there are no others"
    unfinished: dict[int, set[int]] = {}
    for pid, job_id in db.rows(
        """select pid, job_id from effects where pid = any(%s)
            group by pid, job_id, attempt having count(*) filter (where note = 'start')
                                                 > count(*) filter (where note = 'done')""",
        [list(killed)],
    ):
        unfinished.setdefault(pid, set()).add(job_id)
    hits = [pid for pid in killed if recovered[pid].keys() & {"crashed", "suspect"}]
    assert len(hits) >= 0.8 * len(killed), "too few kills have hit a running job"
    for pid, event in recovered.items():
        culprit = event["charged_job"]
        if culprit is not None:
            assert unfinished.get(pid, set()) <= {culprit}, f"job {culprit} was charged though others ran: {event}"
    if concurrency == 1:
        for pid, ran in unfinished.items():
            assert len(ran) == 1, f"two jobs ran in worker {pid} of concurrency 1: {ran}"
            assert recovered[pid]["charged_job"] in ran, f"job {ran} died with worker {pid} and was not charged"
    said = Counter(pid for pid, event in recovered.items() if event["charged_job"] is not None)
    assert sum(crashes.values()) == len(said)

    # Replacements.
    first: dict[int, float] = dict(db.rows("select pid, extract(epoch from min(at))::float8 from effects group by pid"))
    successors: dict[int, list[int]] = {}
    for event in one.events("worker.ready"):
        successors.setdefault(int(event["slot"]), []).append(int(event["pid"]))
    gaps = []
    for pid, (slot, at) in killed.items():
        if slot is None:
            continue
        row = successors[slot]
        successor = row[row.index(pid) + 1]
        assert successor in first, f"the replacement of worker {pid} has run no job"
        gaps.append(first[successor] - at)
    late = [gap for gap in gaps if gap > 1.0]
    report(
        f"concurrency {concurrency}: {len(killed)} kills, {len(hits)} hits, {feeder.count} jobs, "
        f"{sum(crashes.values())} crashes charged, "
        f"{sum(len(ran) for ran in unfinished.values())} runs cut; first job of the replacement after: "
        f"median {statistics.median(gaps):.3f} s, max {max(gaps):.3f} s, "
        f"{len(late)} of {len(gaps)} above 1 s"
    )
    assert len(gaps) == ROUNDS
    assert max(gaps) < CLAIMS_AGAIN_WITHIN_S
    assert statistics.median(gaps) < HALF_WITHIN_S

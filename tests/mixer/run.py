"""One run of the mixer: jobs, commands, kills and deploys; then calm; then the verdict."""

import contextlib
import os
import random
import signal
import time
from collections import Counter
from dataclasses import dataclass
from typing import Final

from cryptography.fernet import Fernet

from supervisor.core.runtime.exit_codes import CUT
from tests.mixer import ledger
from tests.mixer.checker import Checker
from tests.mixer.commands import Operator
from tests.mixer.handlers import QUARANTINED, RELEASE
from tests.mixer.leftovers import leftovers
from tests.mixer.producer import Producer
from tests.support.database import Database
from tests.support.service import Service

UPSETS: Final = ("kill a worker", "deploy", "kill a worker", "kill the service", "kill a worker", "kill a worker")
_UPSET_EVERY_S: Final = 20.0
_COMMAND_EVERY: Final = 5  # enqueues
_UNBLOCK_EVERY: Final = 60
_MOST_LIVING: Final = 300  # on a slow machine the producer waits
_PATIENCE_S: Final = 90.0
"""For how long no job may end at the end of a run. The longest pause of a job that lacks a need is 30 s."""
_SETTINGS: Final = {
    "processes": 2, "concurrency": 6, "lease_s": 10, "reap_every_s": 1, "retry_base_s": 0.05, "retry_cap_s": 0.5,
    "drain_timeout_s": 0.2, "restart_budget": 1000, "keep_payload": True, "pool_size": 2,
}  # fmt: skip


@dataclass
class Report:
    """*faults* is empty if the run was clean. The counters say what was done and looked at."""

    seed: int
    faults: list[str]
    used: Counter[str]
    checked: Counter[str]
    ends: Counter[str]
    log: str
    turns_left: int = 0

    def text(self) -> str:
        lines = [
            f"{name}: {', '.join(f'{word} {count}' for word, count in sorted(counter.items()))}"
            for name, counter in (("used", self.used), ("checked", self.checked), ("ends", self.ends))
        ]
        verdict = f"{len(self.faults)} FAULTS" if self.faults else "clean"
        if self.turns_left:
            verdict += f", but cut short by {self.turns_left} enqueues, because the backlog had stopped falling"
        return "\n".join([*lines, *self.faults[:30], f"mixer: seed {self.seed}: {verdict}"])


class Fleet:
    """The service that runs now, and those before it."""

    def __init__(self, db: Database, key: str, stack: contextlib.ExitStack) -> None:
        self.services: list[Service] = []
        self.faults: list[str] = []
        self._db, self._key, self._stack = db, key, stack
        self._leaving: list[Service] = []
        self._start()

    def _start(self) -> None:
        env = {RELEASE: str(len(self.services))}
        service = Service(self._db, handlers="tests.mixer.handlers", env=env, payload_keys=self._key, **_SETTINGS)
        self._stack.callback(service.close)
        service.start()
        self.services.append(service)

    def upset(self, how: str, rng: random.Random) -> None:
        """Do one of UPSETS. Jobs keep coming while the next service starts."""
        service, which = self.services[-1], rng.random()
        service.wait_ready(_PATIENCE_S)
        if how == "kill a worker" and (pids := service.worker_pids(extra=True)):
            with contextlib.suppress(ProcessLookupError):  # a job has just crashed it
                os.kill(pids[int(which * len(pids))], signal.SIGKILL)
        elif how == "deploy":
            self._leaving.append(service)
            self._start()
        elif how == "kill the service":
            for process in service.processes():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process.pid, signal.SIGKILL)
            self._start()

    def go_on(self) -> None:
        """Stop the old service of a deploy once the new one is ready."""
        if self._leaving and self.services[-1].events("supervisor.ready"):
            self.stop(self._leaving.pop())

    def stop(self, service: Service) -> None:
        if not service.alive or service.stop(signal.SIGTERM, _PATIENCE_S) not in (0, CUT):
            self.faults.append(f"a service has ended badly:\n{service.tail(10)}")


def run(db: Database, *, seed: int, seconds: float, per_s: float) -> Report:
    """Mix for about *seconds* on the fresh database *db*. A slow machine takes longer for the same jobs."""
    rng, key = random.Random(seed), Fernet.generate_key().decode()
    db.execute(ledger.SCHEMA)
    db.execute("insert into supervisor.quarantine values (%s, 'crash', 86400, now() + '1 day')", [QUARANTINED])
    producer = Producer(db.connect(), random.Random(rng.random()), key)
    operator = Operator(db.connect(), random.Random(rng.random()))
    turns = round(seconds * per_s)
    upset_every = max(1, min(round(_UPSET_EVERY_S * per_s), turns // len(UPSETS)))
    upsets: Counter[str] = Counter()
    with contextlib.ExitStack() as stack:
        fleet = Fleet(db, key, stack)
        fleet.services[0].wait_ready(_PATIENCE_S)
        db.wait_for("select exists (select from supervisor.handler)", True, _PATIENCE_S)
        began, turn = time.monotonic(), 0
        for turn in range(1, turns + 1):
            time.sleep(max(0.0, began + turn / per_s - time.monotonic()))
            producer.add()
            if turn % _COMMAND_EVERY == 0:
                operator.command()
                fleet.go_on()
            if turn % upset_every == 0:
                upsets[how := UPSETS[upsets.total() % len(UPSETS)]] += 1
                fleet.upset(how, rng)
            if turn % _UNBLOCK_EVERY == 0 and not _calm(db, operator, fleet, _MOST_LIVING):
                break
        operator.stop_schedules()
        calm = _calm(db, operator, fleet, 0)
        happened = ledger.read(db)
        faults, checked = Checker(producer.asked, operator.given, happened).verdict()
        faults = [*_stuck(db), *faults, *(leftovers(db, _PATIENCE_S) if calm else ())]
        fleet.go_on()
        fleet.stop(fleet.services[-1])
    faults += fleet.faults
    log = "\n".join(service.tail(1_000_000) for service in fleet.services) if faults else ""
    ends = Counter(end.reason or end.status for end in happened.ends)
    return Report(seed, faults, producer.used + operator.used + upsets, checked, ends, log, turns - turn)


def _calm(db: Database, operator: Operator, fleet: Fleet, most: int) -> bool:
    """Wait until at most *most* jobs have not ended. False if their number has stopped falling."""
    fewest, since = None, time.monotonic()
    while time.monotonic() - since < _PATIENCE_S:
        operator.unblock()
        fleet.go_on()
        living = db.value("select count(*) from supervisor.job")
        if living <= most:
            return True
        if fewest is None or living < fewest:
            fewest, since = living, time.monotonic()
        time.sleep(0.2)
    return False


def _stuck(db: Database) -> list[str]:
    rows = db.rows(
        "select concat_ws(' ', id, kind, status, waits_for, run_at, headers, errors, to_json(g)) from supervisor.jobs j"
        " left join supervisor.gated g on g.job_id = j.id where finished_at is null order by id limit 10"
    )
    return [f"has not ended: {row}" for (row,) in rows]

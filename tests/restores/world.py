"""A run of the shop, with backups at random points, and what a supervisor does before and after a restore."""

import asyncio
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from random import Random
from typing import NamedTuple

from supervisor import cancel_jobs, enqueue, signal
from supervisor.celery.beat import StoredScheduler
from supervisor.celery.beat_sending import BeatSendDeduplicator
from supervisor.core.features.cron.parent import CronRunner
from supervisor.core.features.cron.queries import ActiveSchedule
from supervisor.core.model.claims import Lane
from supervisor.core.model.handler import registry
from supervisor.schedules import add_schedule, pause_schedule
from supervisor.settings import Settings
from supervisor.testing import drain
from tests.restores import shop
from tests.restores.backups import Backup, Backups
from tests.restores.shop import provider
from tests.support import queue
from tests.support.database import Database
from tests.workflows.ledger.incident import expire

ROUND = timedelta(minutes=30)
SAGAS = ("restores.order", "restores.trip")
_ROUNDS = 8
_KINDS = ("restores.pay", "restores.invoice", "restores.fail", *SAGAS, *SAGAS)
_SCHEDULED_KINDS = ("restores.bill", "restores.collect", "restores.payout", "restores.audit")
_TIMINGS = (
    {"cron": "0 * * * *"},
    {"cron": "30 2 * * *", "tz": "Europe/Paris"},
    {"cron": "0 5-9 * * *", "tz": "Asia/Kolkata"},
    {"every": timedelta(minutes=90)},
)


class Moment(NamedTuple):
    """A point of a run: the time, how many effects there have been, and the jobs that are unfinished."""

    now: datetime
    calls: int
    unfinished: frozenset[int]


@dataclass
class Run:
    moments: list[Moment] = field(default_factory=list)
    backups: dict[int, Backup] = field(default_factory=dict)  # by their index in moments
    calls: list[shop.Call] = field(default_factory=list)
    sagas: list[str] = field(default_factory=list)
    cancellations: list[tuple[int, int]] = field(default_factory=list)  # the index of the next moment, and the job


class _Polling:
    """What a CronRunner needs of its supervisor. The schedules that it reads show the provider's clock."""

    def __init__(self, conn) -> None:
        self._conn = conn

    async def call(self, work):
        result = await work(self._conn)
        if isinstance(result, list) and result and isinstance(result[0], ActiveSchedule):
            return [one._replace(now=provider.now, plan_from=min(one.plan_from, provider.now)) for one in result]
        return result

    async def run(self, work, _name):
        await work()


class World:
    def __init__(self, db: Database, backups: Backups) -> None:
        self.db, self.backups, self.conn = db, backups, db.connect()
        # Planning would take much of the time, and each change of search_path in a function discards plans.
        self.conn.execute(
            "set search_path = pg_catalog, pg_temp; set plan_cache_mode = force_generic_plan; set jit = off"
        )
        self._loop = asyncio.new_event_loop()
        self._polling = _Polling(self._loop.run_until_complete(db.aconnect()))
        self._settings = Settings.load()
        self._empty = backups.take()

    def play(self, rng: Random) -> Run:
        """Run the shop from an empty queue, and back it up at about every fourth moment."""
        run = Run()

        def watch() -> None:
            if rng.random() < 0.25:
                run.backups[len(run.moments)] = self.backups.take()
            run.moments.append(Moment(provider.now, len(provider.calls), self.unfinished()))

        self.backups.restore(self._empty)
        self.backups.vacuum()
        provider.now, provider.calls, provider.watch = shop.START, run.calls, watch
        waiting: dict[str, int] = {}
        for number in range(_ROUNDS):
            self._change_schedules(rng, number)
            if rng.random() < 0.8 or not number:  # else a backup has runs that are overdue
                self.fire_schedules()
            watch()
            self.run_beat()  # never late, because a delay would shift all later runs of an interval
            watch()
            for subject in [subject for subject in waiting if rng.random() < 0.5]:
                job_id = waiting.pop(subject)
                if rng.random() < 0.3:
                    cancel_jobs(self.conn, job_id)
                    run.cancellations.append((len(run.moments), job_id))
                else:
                    signal(self.conn, f"packed {subject}")
            for kind in rng.choices(_KINDS, k=2):
                subject = f"{kind.partition('.')[2]} {number}.{rng.randrange(10**6)}"
                payload = {"subject": subject, "business_key": rng.random() < 0.3}
                if kind in SAGAS:
                    deadline = {"finish_within": timedelta(days=1)} if rng.random() < 0.3 else {}
                    waiting[subject] = enqueue(
                        self.conn, kind, payload | {"is_rejected": rng.random() < 0.2}, **deadline
                    ).id
                    run.sagas.append(subject)
                else:
                    enqueue(self.conn, kind, payload)
            watch()
            drain(self.conn)
            watch()
            provider.now += ROUND
        provider.watch = lambda: None
        return run

    def _change_schedules(self, rng: Random, number: int) -> None:
        if number < 4:
            name, kind = f"customer:{number}", rng.choice(_SCHEDULED_KINDS)
            add_schedule(self.conn, name, kind, missed=rng.choice(("once", "skip", 100)), **rng.choice(_TIMINGS))
            self.conn.execute("update supervisor.schedule set plan_from = %s where name = %s", [provider.now, name])
        elif number == 5:
            pause_schedule(self.conn, f"customer:{rng.randrange(4)}")

    def unfinished(self) -> frozenset[int]:
        return frozenset(job_id for [job_id] in self.db.rows("select id from supervisor.job"))

    def fire_schedules(self) -> None:
        """Do what a supervisor does at its start: declare its schedules, plan them, and fire them."""
        runner = CronRunner(self._polling, self._settings, periodic=self._polling, idle=None, kinds_stored=None)
        runner.declare(sorted(registry()), [entry for one in registry().values() for entry in one.entries])
        for _ in ("plan", "fire"):
            self._loop.run_until_complete(runner._poll())

    def run_beat(self) -> None:
        BeatSendDeduplicator(scheduler := StoredScheduler(shop.app))
        while scheduler.tick() == 0:
            pass

    def restore(self, backup: Backup, *, deadlines_pass: bool) -> None:
        self.backups.restore(backup)
        queue.expire(self.db, *(session for [session] in self.db.rows("select id from supervisor.session")))
        for [job_id] in self.db.rows(
            "select id from supervisor.job where finish_by is not null and %s", [deadlines_pass]
        ):
            expire(self.conn, job_id)

    def resume(self) -> None:
        """Start the supervisors on a restored database, and let them finish all jobs."""
        queue.reap(self.conn)
        for lane in self.db.rows("select distinct queue, priority from supervisor.job"):
            queue.sweep(self.conn, Lane(*lane), base_s=0.001)
        self.conn.execute("select supervisor.pass_notes('-infinity', 1000)")
        self.fire_schedules()
        self.run_beat()
        drain(self.conn, ahead=600)

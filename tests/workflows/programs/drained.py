"""Runs a program through supervisor.testing, in a transaction that is rolled back, and cuts it at chosen points.

Each wait and each failure ends a run by itself. `Cuts` adds deaths of the process, drains of the worker, and cancels
that are followed by a retry. A saga also meets a deploy that does not fit its steps, which is rolled back. Time passes
whenever nothing is due, but never a time of LONG.
"""

import asyncio
import inspect
import itertools
import json
import random
import signal as signals
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

import psycopg

from supervisor import answer_step, cancel_jobs, retry_jobs, signal
from supervisor.core import adapters
from supervisor.core.db.queries import testing as testing_sql
from supervisor.core.model.handler import registry
from supervisor.service.inline.due_jobs import carry_out
from supervisor.testing.deaths import DeathPlan, MortalRuns
from tests.workflows.programs import world
from tests.workflows.programs.compensations import answer_to
from tests.workflows.programs.handlers import add, job_of
from tests.workflows.programs.judge import Observed

try:
    from supervisor.core.features.failure_handlers import queries as failure_handlers
    from supervisor.core.features.failure_handlers.model import declaration
    from supervisor.testing.deaths import ChildDeaths

    _PLANS_FOR_CHILDREN = (ChildDeaths,)
except ModuleNotFoundError:  # with --previous
    from supervisor.core.features.follow_ups import queries as failure_handlers
    from supervisor.core.features.follow_ups.model import declaration

    _PLANS_FOR_CHILDREN = ()

_SCHEMA = "supervisor"
_APPLICATION = "drained programs"
_SHORT_S = 10.0
_FIND_AFTER_S = 20.0
_AHEAD_S = 86_400.0
_MOST_RUNS = 200
_VACUUM_EVERY = 200
_FINISHED_STEPS = "select from supervisor.step where job_id = %s and kind = 'step' and state = 'done'"
_WRITTEN = "select string_agg(relid::regclass::text, ', ') from pg_stat_user_tables where pg_relation_size(relid) > 0"


def _with_a_new_step(job, **_):
    job.step("added", int)


async def _with_a_new_step_async(job, **_):
    await job.step("added", int)


_INCOMPATIBLE = (_with_a_new_step, _with_a_new_step_async)


class Cuts(NamedTuple):
    """What is done to a job.

    Attributes:
        deaths: For each death, at which point since the last one it comes.
        cancels: After which runs the job is cancelled and retried.
        drains: After which calls of the provider the worker drains.
        signals: After how many runs each late signal is sent at the latest. With the second, a saga gets the deploy.
        awaited: Whether the connection is async. Then the branches of a handler go on while a step is stored.
    """

    deaths: tuple[int, ...] = ()
    cancels: tuple[int, ...] = ()
    drains: tuple[int, ...] = ()
    signals: tuple[int, ...] = (_MOST_RUNS, _MOST_RUNS)
    awaited: bool = False

    @classmethod
    def random(cls, rng: random.Random):
        return cls(
            tuple(rng.randint(1, 12) for _ in range(rng.choice([0, 1, 1, 2, 3]))),
            tuple(rng.randint(1, 5) for _ in range(rng.choice([0, 0, 1, 2]))),
            tuple(rng.randint(1, 8) for _ in range(rng.choice([0, 0, 1, 2]))),
            tuple(rng.choice([1, 2, 4, _MOST_RUNS]) for _ in world.LATE_SIGNALS),
            rng.random() < 0.5,
        )


class Hangs(KeyboardInterrupt):
    """A run does not end. Nothing catches this class, not even an event loop."""


class Drained:
    """Runs programs on one database."""

    def __init__(self, db, hangs_s):
        self._hangs_s = hangs_s
        self._db = db
        self._trials = itertools.count(1)
        db.execute(world.TABLE)
        self._connect()

    def _connect(self):
        self._loop = asyncio.new_event_loop()
        self._plain = psycopg.connect(self._db.conninfo, application_name=_APPLICATION)
        self._async = self._loop.run_until_complete(
            psycopg.AsyncConnection.connect(self._db.conninfo, application_name=_APPLICATION)
        )

    def close(self):
        self._plain.close()
        self._loop.run_until_complete(self._async.close())
        self._loop.close()

    def everywhere(self, source: str, rng: random.Random) -> Iterator[Observed]:
        """Run *source* undisturbed, then with a death at each point, each possible cancel, and each drain."""
        cuts = Cuts.random(rng)._replace(deaths=(), cancels=(), drains=())
        job, trial = self._run(source, cuts)
        yield job
        for point in range(1, trial.points + 1):
            yield self.run(source, cuts._replace(deaths=(point,)))
        for run in range(1, trial.runs):
            yield self.run(source, cuts._replace(cancels=(run,)))
        for call in range(1, _calls(job.events)):
            yield self.run(source, cuts._replace(drains=(call,)))

    def run(self, source: str, cuts: Cuts) -> Observed:
        return self._run(source, cuts)[0]

    def _run(self, source, cuts):
        number = next(self._trials)
        if number % _VACUUM_EVERY == 0:
            [(tables,)] = self._db.rows(_WRITTEN)
            self._db.execute(f"vacuum {tables}")
        name = f"trial {number}"
        ledger = world.ledgers[name] = world.Ledger()
        trial = _Trial(self._async if cuts.awaited else self._plain, self._loop, name, cuts)
        job = Observed(source, [], [], "hangs", killed=trial.killed, cuts=trial.done_to_it)
        try:
            with _watchdog(self._hangs_s):
                trial.run(job_of(source, name, _SHORT_S, _FIND_AFTER_S), ledger, job)
                trial.do(trial.conn.rollback())
        except (Hangs, Exception) as error:
            job.status, job.error = "hangs" if isinstance(error, Hangs) else "breaks the drain", repr(error)
            self._db.terminate_sessions(_APPLICATION)  # what is left of the run may still use its connection
            self._connect()
        job.events = ledger.events()
        del world.ledgers[name]
        return job, trial


@contextmanager
def _watchdog(limit_s):
    def ring(*_):
        raise Hangs

    before = signals.signal(signals.SIGALRM, ring)
    signals.setitimer(signals.ITIMER_REAL, limit_s, 1.0)
    try:
        yield
    finally:
        signals.setitimer(signals.ITIMER_REAL, 0)
        signals.signal(signals.SIGALRM, before)


class _DrainingRuns(MortalRuns):
    """Its attribute `drains` says whether the worker has been told to stop."""

    def shared_services(self, job):
        if "versioned" in job.kind:
            registry()[job.kind].version = job.token
        shared = super().shared_services(job)
        if job.id == self.job_id:
            shared.steps.draining = self.drains
        return shared


def _calls(events):
    return sum(one.what in ("call", "write", "failure") for one in events)


class _Trial:
    """One job, from its enqueueing to its end."""

    def __init__(self, conn, loop, name, cuts):
        self.conn = conn
        self.killed = set()
        self.done_to_it = []
        self.points = self.runs = 0
        self._loop = loop
        self._name = name
        self._cuts = cuts
        self._adapter = adapters.of(conn)
        self._deaths = list(cuts.deaths)
        self._drains = sorted(cuts.drains)
        self._plan = DeathPlan()
        self._sender = world.Sender()
        self._unsent = dict(zip(world.LATE_SIGNALS, cuts.signals, strict=True))

    def do(self, answer):
        return self._loop.run_until_complete(answer) if inspect.iscoroutine(answer) else answer

    def _carry_out(self, actions):
        async def awaited():
            return await carry_out(adapters.of(self.conn), actions)

        return self.do(awaited()) if self._cuts.awaited else carry_out(self._adapter, actions)

    def _rows(self, statement, *values):
        return self.do(self.do(self.conn.execute(statement, values)).fetchall())

    def _send(self, name):
        self._unsent.pop(name, None)
        self.do(signal(self.conn, f"{self._name} {name}", name))

    def run(self, new_job, ledger, job):
        self._send("early")
        job_id = add(self.conn, new_job, self.do)
        runs = _DrainingRuns(self.conn, self._adapter, _SCHEMA, self._plan, *(plan() for plan in _PLANS_FOR_CHILDREN))
        runs.drains = lambda: bool(self._drains) and _calls(ledger.events()) >= self._drains[0]
        runs.job_id = job_id
        self._carry_out(runs.start())
        self._is_saga = new_job.kind.endswith("compensated")
        if new_job.kind.endswith("undone") or self._is_saga:
            self._carry_out(_declare_when_dead(new_job.kind))
        self._plan_a_death()
        self._handler = registry()[new_job.kind]
        self._right_code = self._handler.fn
        try:
            job.status = self._to_the_end(runs, ledger)
        finally:
            self._handler.fn = self._right_code
        [end] = self._carry_out(_ended(job_id))
        if self._is_saga:
            job.compensation = self._compensated(runs)
        elif job.status == "dead":
            # Whatever an operator's retry leads to must be right too. A refusal counts even if the retry mends it.
            self.done_to_it.append(f"retry of the job, which was dead ({end.reason})")
            refusal = end if end.reason == "step" else None
            self.do(retry_jobs(self.conn, [job_id], dependent="keep"))
            job.status = self._to_the_end(runs, ledger)
            [end] = self._carry_out(_ended(job_id))
            job.refused_before = refusal and refusal.error
        job.result, job.reason, job.error = json.loads(end.value or "null"), end.reason, end.error
        job.rows = self._rows("select label, x from program_effect where trial = %s", self._name)
        job.chunks = world.chunks_of(self._rows, job_id)

    def _compensated(self, runs):
        """Run the compensation job to its end, and return its status. None if there is none."""
        status = None
        for _ in range(_MOST_RUNS):
            if (ran := self._carry_out(runs.next())) is None:
                return status
            if not ran.kind.endswith(".compensate"):
                continue
            status, self.points = ran.status, len(self._plan.points)
            if self._plan.death is not None:
                self.done_to_it.append(f"death {self._plan.death}")
                self._plan_a_death()
            if ran.reason == "in_doubt":
                self.done_to_it.append("answer for an interrupted step")
                self.do(answer_step(self.conn, ran.id, *answer_to(self._name, ran.error)))
            elif status == "dead":
                return ran.error
        return "runs for ever"

    def _plan_a_death(self):
        self._plan.points.clear()
        self._plan.dies_at = self._deaths.pop(0) if self._deaths else None

    def _to_the_end(self, runs, ledger):
        for _ in range(_MOST_RUNS):
            ran = self._carry_out(runs.next())
            if ran is None and not self._something_happens():
                return "waits for ever"
            if ran is not None and ran.id == runs.job_id:
                self.runs += 1
                self.points = len(self._plan.points)
                if self._plan.death is not None:
                    self.killed.add([one.run for one in ledger.events() if one.what == "run"][-1])
                    self.done_to_it.append(f"death {self._plan.death}")
                    self._plan_a_death()
                if ran.status == "dead" and self._handler.fn in _INCOMPATIBLE:
                    if not self._roll_back(runs):
                        return "compensated after a deploy"
                    continue
                if ran.status != "queued":
                    return ran.status
                while runs.drains():
                    self.done_to_it.append(f"drain after call {self._drains.pop(0)}")
                if self._is_saga and self.runs in self._cuts.cancels:
                    self.done_to_it.append(f"cancel after run {self.runs}")
                    self.do(cancel_jobs(self.conn, [ran.id]))
                    return "cancelled"
                self._between_runs(ran.id)
        return "runs for ever"

    def _roll_back(self, runs):
        """Run what is due, then retry the job with the right code. False if its compensation has run."""
        while (ran := self._carry_out(runs.next())) is not None:
            if ran.kind.endswith(".compensate"):
                return False
        self._handler.fn = self._right_code
        self.done_to_it.append("incompatible deploy, rollback and retry")
        self.do(retry_jobs(self.conn, [runs.job_id]))
        return True

    def _between_runs(self, job_id):
        if self._is_saga and self.runs == self._cuts.signals[1] and self._rows(_FINISHED_STEPS, job_id):
            self._handler.fn = _INCOMPATIBLE[inspect.iscoroutinefunction(self._right_code)]
        if self.runs in self._cuts.cancels:
            self.done_to_it.append(f"cancel and retry after run {self.runs}")
            self.do(cancel_jobs(self.conn, [job_id]))
            self.do(retry_jobs(self.conn, [job_id], dependent="keep"))
        for name in [name for name, after in self._unsent.items() if after <= self.runs]:
            self._send(name)
        if self.runs >= self._cuts.signals[0]:
            self._sender.answer(self._rows)

    def _something_happens(self):
        """Let time pass, or else send messages or a signal. False if none of these is left to do."""
        if self._carry_out(_time_passes()) or self._sender.answer(self._rows):
            return True
        if self._unsent:
            self._send(next(iter(self._unsent)))
            return True
        return False


def _declare_when_dead(kind):
    yield failure_handlers.declare(_SCHEMA, {kind: declaration(registry()[kind])})


def _ended(job_id):
    return (yield testing_sql.gathered(_SCHEMA, [job_id]))


def _time_passes():
    until = yield testing_sql.next_wait(_SCHEMA, None)
    yield testing_sql.bring_forward(_SCHEMA, min(until or _AHEAD_S, _AHEAD_S), None)
    if (yield testing_sql.lanes(_SCHEMA, None)) or (yield testing_sql.pass_time(_SCHEMA, _AHEAD_S, None)):
        return True
    yield testing_sql.let_in(_SCHEMA)
    # A pause that had a moment left has ended meanwhile. It has kept a retry from being brought forward.
    return bool((yield testing_sql.lanes(_SCHEMA, None))) or (until is not None and until < _AHEAD_S)

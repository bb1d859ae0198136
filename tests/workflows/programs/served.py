"""Runs programs on a service.

    Batch    enqueues programs, sends their late signals, retries the dead ones once, and collects what became of them
    serve    a batch on a service whose workers are killed, which is stopped and started, and whose jobs are cancelled

Elsewhere: the chaos run has a batch under its own faults (tests/chaos/programs.py).
"""

import os
import random
import shutil
import signal as signals
import tempfile
import time
from collections import Counter, defaultdict
from contextlib import suppress
from itertools import count
from pathlib import Path

from supervisor import answer_step, cancel_jobs, result_of, retry_jobs, signal
from tests.support.service import Service
from tests.workflows.programs import world
from tests.workflows.programs.compensations import answer_to
from tests.workflows.programs.handlers import VERSION, add, job_of
from tests.workflows.programs.judge import Observed

HANDLERS = "tests.workflows.programs.handlers,tests.workflows.programs.neighbour"
_SHORT_S = 0.1
_FIND_AFTER_S = 0.2
_AT_ONCE = 25
_STILL_S = 60.0
"""If no job ends for so long, those that are left never will."""

_JOBS = """
select id, status::text, last_error,
       (select d.reason from supervisor.dead_letter d where d.id = j.id)
  from supervisor.jobs j where
"""


class Batch:
    """Programs on the database *db*. Each method may be repeated after an error of the connection."""

    def __init__(self, db):
        self._db = db
        self._ledgers = Path(tempfile.mkdtemp(prefix="programs-"))
        self._added = {}
        self._unsent = []
        self._retried = {}
        self.answers = 0
        last = db.value("select coalesce(max(id), 0) from supervisor.job")  # an aged database has a million
        self._own = f"id > {last} and kind ~ '^program.(async|plain)'"
        self._compensations = f"{self._own} and kind ~ 'compensate$'"
        self._programs = f"{self._own} and kind !~ 'compensate$'"
        self._sender = world.Sender(last)
        db.execute(world.TABLE)

    def close(self):
        shutil.rmtree(self._ledgers)

    def add(self, conn, number, source, add=add):
        trial = str(self._ledgers / str(number))
        self._unsent += [(time.monotonic() + random.uniform(0, 1.5), trial, name) for name in world.LATE_SIGNALS]
        with conn.transaction():
            # In SQL, because the schema may be the previous release's.
            conn.execute("select supervisor.signal(%s, %s)", [f"{trial} early", '"early"'])
            job = add(conn, job_of(source, trial, _SHORT_S, _FIND_AFTER_S))
            self._added[job] = number, source, trial

    def send_signals(self, conn, *, early=False):
        """Send the late signals whose time has come, or all of them. Send the messages that jobs wait for."""
        self._sender.answer(_rows_on(conn))
        for one in [one for one in self._unsent if early or one[0] <= time.monotonic()]:
            signal(conn, f"{one[1]} {one[2]}", one[2])
            self._unsent.remove(one)

    def living(self, conn, *, compensations=False):
        rows = conn.execute(f"select id from supervisor.job where {self._own if compensations else self._programs}")
        return [job for (job,) in rows]

    def retry(self, conn):
        """Retry each cancelled job, and each dead one once, except sagas. Returns how many there were."""
        ended = conn.execute(
            "select id, status::text, reason, last_error from supervisor.dead_letter"
            f" where {self._programs} and kind !~ 'compensated' and (status = 'cancelled' or id <> all (%s::bigint[]))",
            [list(self._retried)],
        ).fetchall()
        for job, status, reason, error in ended:
            retry_jobs(conn, [job], dependent="keep")
            if status == "dead":
                self._retried[job] = error if reason == "step" else None
        return len(ended) + self._help_compensations(conn)

    def _help_compensations(self, conn):
        """Answer for interrupted steps, and retry a compensation job that was killed too often."""
        dead = conn.execute(
            "select id, reason, last_error, payload #>> '{ended,payload,trial}' from supervisor.dead_letter"
            f" where {self._compensations} and reason in ('in_doubt', 'crashes')"
        ).fetchall()
        for job, reason, error, trial in dead:
            if reason == "in_doubt":
                self.answers += answer_step(conn, job, *answer_to(trial, error))
            else:
                retry_jobs(conn, [job])
        return len(dead)

    def finish(self, conn, revive=lambda: None):
        """Wait until all jobs have ended, or none ends any more. Returns whether all have."""
        least, moved = None, time.monotonic()
        while time.monotonic() - moved < _STILL_S:
            revive()
            self.send_signals(conn)
            left = len(self.living(conn, compensations=True))
            if not self.retry(conn) and not left:
                return True
            if least is None or left != least:
                least, moved = left, time.monotonic()
            time.sleep(0.1)
        return False

    def observed(self, killed):
        """What became of each program, by its number. *killed* gets a job's id and the events that begin its runs."""
        rows = defaultdict(list)
        for trial, label, x in self._db.rows("select trial, label, x from program_effect"):
            rows[trial].append((label, x))
        found, conn = {}, self._db.connect()
        followed = "select (payload #>> '{ended,id}')::bigint, status::text from supervisor.jobs where "
        compensations = dict(self._db.rows(followed + self._compensations))
        for job, status, error, reason in self._db.rows(_JOBS + self._programs):
            number, source, trial = self._added[job]
            events = world.FileLedger(trial).events()
            value = result_of(conn, job, timeout=10) if status == "done" else None
            runs = [one for one in events if one.what == "run"]
            found[number] = Observed(
                source, events, rows[trial], status, value, reason, error, killed(job, runs),
                refused_before=self._retried.get(job), chunks=world.chunks_of(_rows_on(conn), job),
                compensation=compensations.get(job),
            )  # fmt: skip
        return found


def _rows_on(conn):
    return lambda statement, *values: conn.execute(statement, values).fetchall()


def serve(db, sources, rng):
    """Run *sources*, which are by number. Returns what became of each, and how many faults of each sort there were."""
    batch, faults = Batch(db), _Faults(db, rng)
    conn, waiting = db.connect(), list(sources.items())[::-1]
    try:
        faults.start()
        moved = time.monotonic()
        while time.monotonic() - moved < _STILL_S and (waiting or len(faults.done) < len(_Faults.SHARES)):
            living = batch.living(conn)
            for _ in range(min(len(waiting), _AT_ONCE - len(living))):
                batch.add(conn, *waiting.pop())
                moved = time.monotonic()
            for _ in range(rng.randint(1, 5)):
                time.sleep(0.1)
                batch.send_signals(conn)
                batch.retry(conn)
            faults.next(conn, batch.living(conn))
        batch.finish(conn)
        faults.stop()
        found = batch.observed(faults.killed)
        faults.done.update(["answer for an interrupted step"] * batch.answers)
        return {
            number: found.get(number) or Observed(sources[number], [], [], "lost") for number in sources
        }, faults.done
    finally:
        faults.service.close()
        batch.close()


class _Faults:
    """A service, and what is done to it."""

    SHARES = (("kill", 10), ("cancel and retry", 10), ("stop and start", 1))

    def __init__(self, db, rng):
        self.done = Counter()
        self._db = db
        self._rng = rng
        self._kills = {}
        self._versions = count(1)
        self.service = self._service()

    def _service(self):
        return Service(
            self._db, handlers=HANDLERS, root=Path.cwd(), processes=2, concurrency=10, retry_base_s=0.02,
            retry_cap_s=0.2, restart_budget=10_000, env={VERSION: str(next(self._versions))},
        )  # fmt: skip

    def start(self):
        self.service.start()
        self.service.wait_ready(60)

    def stop(self):
        assert self.service.stop(signals.SIGTERM) == 0, self.service.tail()

    def next(self, conn, living):
        """Each sort comes once at first, so that a short run has them all."""
        names, shares = zip(*self.SHARES, strict=True)
        [name] = [name for name in names if name not in self.done][:1] or self._rng.choices(names, shares)
        if name == "kill":
            if not (workers := self.service.worker_pids(extra=True)):
                return
            pid = self._rng.choice(workers)
            self._kills[pid] = time.monotonic()
            with suppress(ProcessLookupError):
                os.kill(pid, signals.SIGKILL)
        elif name == "cancel and retry":
            cancel_jobs(conn, self._rng.sample(living, min(3, len(living))))
        else:
            self.stop()
            self.service.close()
            self.service = self._service()
            self.start()
        self.done[name] += 1

    def killed(self, _, runs):
        """A run counts as killed if its worker was, before the next run began. A stop or a cancel excuses nothing."""
        next_began = [one.value[1] for one in runs[1:]] + [float("inf")]
        never = float("inf")
        return {
            one.run for one, end in zip(runs, next_began, strict=False) if self._kills.get(one.value[0], never) < end
        }

"""What operators do while the jobs run, and what they do at the end so that every job can end."""

import random
import time
from collections import Counter, defaultdict
from typing import Final

import psycopg

from supervisor.limits import set_key_limit
from tests.mixer.handlers import NEEDS
from tests.mixer.producer import QUEUES
from tests.support.queue import Conn

NARROW: Final = 2
"""How many jobs of the queue `narrow` may run at a time."""

_QUEUED: Final = "select id from supervisor.job"
_DEAD: Final = "select id from supervisor.dead_letter where finished_at > now() - interval '20 s'"
_LATEST: Final = "select id from supervisor.jobs order by finished_at desc nulls first, id desc limit 40"
_HOLDING: Final = "select job_id from supervisor.gated where gate = 9 and ordering_hold and ordering_key is not null"
_ORPHANS: Final = """
select distinct l.child from supervisor.job_after l
  join supervisor.dead_letter d on d.id = l.parent join supervisor.job j on j.id = l.child
 where l.failed = 'hold'"""
_CORRECT: Final = """
select j.id
  from (select id, payload from supervisor.jobs where id = any (%s) order by id limit 1) j, supervisor.correct_job(
           j.id, case when j.payload ? 'until' then '{"until": 0}' end::jsonb, priority => (j.id %% 5)::int - 2,
           queue => (array['default', 'narrow', 'paced'])[j.id %% 3 + 1])"""

_FOR_JOBS: Final = {
    "cancel": (_QUEUED, "select id from supervisor.cancel_job(%s)"),
    "reschedule": (_QUEUED, "select id from supervisor.reschedule_job(%s, p_delay => random() * interval '1 s')"),
    "retry": (_DEAD, "select supervisor.retry_workflows(%s, null, false, false, 'keep')"),
    "correct": (f"{_QUEUED} where lease is null union all {_DEAD}", _CORRECT),
    "delete": (_LATEST, "select id from supervisor.delete_job(%s) where deleted"),
    "release": (_HOLDING, "select supervisor.release_order(%s)"),
}
_OTHERS: Final = {
    "pause": "select supervisor.pause_queue(%(queue)s)",
    "pause kinds": "select supervisor.pause_kind(kind) from supervisor.job where id %% 12 = %(number)s group by kind",
    "close": "select supervisor.close_need(%(need)s, '1 s')",
    "open": "select supervisor.open_need(%(need)s)",
    "signal": "select supervisor.signal('go:' || %(number)s, p_keep => '1 s')",
    "send": "select supervisor.try_send(id, 'word') from supervisor.job where id %% 3 = %(number)s %% 3",
    "slots": "select supervisor.set_slots(3 + %(number)s)",
    "pace": "select supervisor.set_queue('paced', rate_limit => 5 + %(number)s, max_per_worker => 2)",
    "run schedule": "select supervisor.run_schedule(name) from supervisor.schedule where retired_at is null",
}
COMMANDS: Final = (*_FOR_JOBS, *_OTHERS, "key limits")


class Operator:
    """Gives commands on one connection."""

    def __init__(self, conn: Conn, rng: random.Random) -> None:
        self.used: Counter[str] = Counter()
        self.given: dict[str, dict[int, float]] = defaultdict(dict)
        """By command, the jobs that it has changed, each with the time before the first such command."""
        self._conn, self._rng = conn, rng
        self._next: list[str] = []
        conn.execute("select supervisor.set_queue('narrow', max_running => %s)", [NARROW])

    def command(self) -> None:
        """Give the next command. They come in rounds, each in another order. A pause lasts until the next one."""
        rng = self._rng
        self._next = self._next or rng.sample([*COMMANDS, *_FOR_JOBS], len(COMMANDS) + len(_FOR_JOBS))
        name = self._next.pop()
        self._resume()
        self.used[name] += 1
        if name in _FOR_JOBS:
            ids = self._ids(_FOR_JOBS[name][0])
            self._for_jobs(name, random.Random(rng.random()).sample(ids, min(len(ids), 3)))
        elif name == "key limits":
            self._change_key_limits(rng.randint(1, 2), rng.randint(8, 10))
        else:
            values = {"queue": rng.choice(QUEUES), "need": rng.choice(NEEDS), "number": rng.randrange(12)}
            self._conn.execute(_OTHERS[name].encode(), values)

    def unblock(self) -> None:
        """Decide about the jobs that wait for dead ones. Nothing else should need an operator."""
        self._resume()
        self._for_jobs("release", self._ids(_HOLDING))
        self._for_jobs("cancel", self._ids(_ORPHANS))

    def stop_schedules(self) -> None:
        self._conn.execute("select supervisor.pause_schedule(name) from supervisor.schedule")

    def _change_key_limits(self, concurrency: int, rate: int) -> None:
        """Lower or restore limits, but never above those that the checker knows."""
        keys = self._conn.execute("select distinct concurrency_key, rate_key from supervisor.gated").fetchall()
        for key in {key for key, _ in keys if key and key.startswith("c:")}:
            set_key_limit(self._conn, key, concurrency_limit=concurrency)
        for key in {key for _, key in keys if key}:
            set_key_limit(self._conn, key, rate_limit=rate, rate_period=1)

    def _resume(self) -> None:
        self._conn.execute("select supervisor.resume_queue(name) from supervisor.queue where paused_at is not null")
        self._conn.execute("select supervisor.resume_kind(kind) from supervisor.paused_kind")

    def _ids(self, query: str) -> list[int]:
        return sorted(row[0] for row in self._conn.execute(query.encode()))

    def _for_jobs(self, name: str, ids: list[int]) -> None:
        before = time.time()
        try:
            changed = self._conn.execute(_FOR_JOBS[name][1].encode(), [ids]).fetchall()
        except (psycopg.errors.DeadlockDetected, psycopg.errors.UniqueViolation) as error:  # the manual names both
            self.used[f"{name}: {type(error).__name__}"] += 1
            return
        except psycopg.errors.InvalidParameterValue as error:
            if " is running" not in str(error) and " is done" not in str(error):
                raise
            self.used[f"{name}: too late"] += 1
            return
        for (job,) in changed:
            self.given[name].setdefault(job, before)

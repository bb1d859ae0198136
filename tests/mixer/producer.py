"""Adds jobs with random options, in every way that there is, and remembers what it has asked for.

The keys that a job should get are worked out here with `str.format`, not by the code under test.
"""

import json
import random
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from psycopg.errors import UniqueViolation

from supervisor import NewJob, enqueue, enqueue_batch, enqueue_many
from supervisor.core.runtime import encryption
from supervisor.errors import InvalidJob, UniqueConflict
from supervisor.schedules import add_schedule
from tests.mixer.handlers import DECLARED, HANDLERS, NEEDS, TIMEOUT_S
from tests.support.queue import Conn

QUEUES: Final = ("default", "narrow", "paced")
KEYS: Final = ("unique_key", "ordering_key", "concurrency_key", "rate_key", "fair_key")
ACTS: Final = {
    "ok": 40, "slow": 12, "write": 10, "spend": 4, "flaky": 6, "snooze": 4, "fail": 3, "cancel": 3, "hang": 1,
    "away": 1, "refused": 1, "crash": 0.2,
}  # fmt: skip
WAYS: Final = {"handler": 4, "name": 3, "sql": 3, "many": 1, "batch": 0.5, "schedule": 0.1}
_CHOSEN: Final = 0.15  # the share of jobs that get each group of options

Options = dict[str, Any]
GROUPS: Final[list[Callable[[random.Random, list[int]], Options]]] = [
    lambda rng, _: {"queue": rng.choice(QUEUES)},
    lambda rng, _: {"priority": rng.randint(-2, 2)},
    lambda rng, _: rng.choice([{"in_": rng.uniform(0, 1.5)}, {"run_at": datetime.now(UTC) + timedelta(seconds=1)}]),
    lambda rng, _: {"max_attempts": rng.randint(1, 3), "max_crashes": rng.randint(0, 2)},
    lambda rng, _: {rng.choice(["timeout", "progress_timeout"]): TIMEOUT_S},
    lambda rng, _: {"batch_window": rng.choice([0.05, 1])},
    lambda rng, _: {"start_within": rng.choice([0.2, 2, 3600])},
    lambda rng, _: {"finish_within": rng.choice([0.2, 2, 3600])},
    lambda rng, _: {"on_conflict": rng.choice(["replace", "replace", "raise"])},
    lambda rng, _: rng.choice([
        {"unique_key": "u:{account}:{tenant}"},
        {"unique_key": "u:{account}:{tenant}", "on_conflict": "replace"},
        {"unique_key": "queued:{account}", "unique_states": ["queued"]},
        {"unique_key": "held:{account}", "unique_for": 1},
        {"unique_key": "debounced:{account}", "max_delay": 3600},
    ]),
    lambda rng, _: {"ordering_key": "o:{account}", "on_dead": rng.choice(["next", "hold"])},
    lambda rng, _: rng.choice([
        {"concurrency_key": "c:{tenant}", "concurrency_limit": 2}, {"concurrency_key": "one", "concurrency_limit": 1},
    ]),
    lambda rng, _: {"rate_key": rng.choice(["r:{tenant}", "shared"]), "rate_limit": 10, "rate_period": 1,
                    "rate_cost": rng.randint(1, 2)},
    lambda rng, _: {"fair_key": "t:{tenant}", "fair_weight": rng.randint(1, 10)},
    lambda rng, _: {"tags": rng.choices(["red", "mixed", "{account}", 'é "\\'], k=rng.randrange(4))},
    lambda rng, recent: {"after": rng.sample(recent, min(len(recent), rng.randint(1, 3))),
                         "after_failed": rng.choice(["hold", "cancel", "run"])},
]  # fmt: skip
"""Each makes options that go together. The limit of a key is always the same, so that the checker knows it."""


@dataclass
class Asked:
    """A job as it was asked for. Its header `n` is its place in `Producer.asked`."""

    kind: str
    payload: dict[str, Any]
    options: Options
    """What was given for the job."""
    at: float
    """The time before its enqueue."""
    answered_at: float = 0.0
    id: int | None = None
    """None for the jobs of a schedule, and after a refusal."""
    created: bool = False

    def option(self, name: str) -> Any:
        """The value that counts: the job's, or else its handler's; in a key with the arguments filled in."""
        value = self.options.get(name, DECLARED[self.kind].get(name))
        return value.format(**{"tenant": 0, **self.payload}) if name in KEYS and value else value


class Producer:
    """One connection that adds jobs, each committed before the next."""

    def __init__(self, conn: Conn, rng: random.Random, key: str) -> None:
        self.asked: list[Asked] = []
        self.used: Counter[str] = Counter()
        """How often each option and each way was used."""
        self._conn, self._rng, self._key = conn, rng, key

    def recent(self) -> list[int]:
        """The ids of the latest jobs."""
        return sorted({one.id for one in self.asked[-30:] if one.id is not None})

    def add(self) -> None:
        """Add one job or a few, encrypted or not."""
        [way] = self._rng.choices([*WAYS], [*WAYS.values()])
        jobs = [self._choose(way) for _ in range(self._rng.randint(2, 5) if way in ("many", "batch") else 1)]
        self.used[way] += 1
        encryption.use(self._rng.choice([None, self._key]))
        try:
            answers = getattr(self, f"_{way}")(*jobs)
        except UniqueConflict:
            self.used["UniqueConflict"] += 1
        except InvalidJob as error:
            if "would wait for itself" not in error.reason:
                raise
        else:
            for job, answer in zip(jobs, answers, strict=True):
                job.id, job.created = answer
                job.answered_at = time.time()
        finally:
            encryption.use(None)

    def _choose(self, way: str) -> Asked:
        rng, now = self._rng, time.time()
        kind = rng.choice([kind for kind in DECLARED if kind not in ("mix.cron", "mix.every")])
        options: Options = {"headers": {"n": len(self.asked)}}
        for group in GROUPS:
            if rng.random() < _CHOSEN:
                options |= group(rng, self.recent())
        [act] = rng.choices([*ACTS], [*ACTS.values()])
        if act == "fail":
            options.setdefault("max_attempts", 2)
        payload = {"account": rng.randrange(12), "tenant": rng.randrange(len(NEEDS)), "act": act, "until": now + 1.5}
        if payload["tenant"] == 0 and way == "handler":
            del payload["tenant"]  # its default fills the keys
        if way == "schedule":
            options = {name: options[name] for name in options.keys() - _NOT_SCHEDULED}
        if way in ("many", "batch") or (way == "sql" and options.get("on_conflict") == "raise"):
            options.pop("on_conflict", None)
        if kind == "mix.once":  # the checker knows its keys to be held for their whole time
            options = {name: value for name, value in options.items() if not name.startswith(("unique", "on_conf"))}
        self.used.update(options.keys())
        self.asked.append(Asked(kind, payload, options, now))
        return self.asked[-1]

    def _handler(self, job: Asked) -> list[Any]:
        return [enqueue(self._conn, HANDLERS[job.kind], job.payload, **job.options)]

    def _name(self, job: Asked) -> list[Any]:
        return [enqueue(self._conn, job.kind.replace("thread", "former"), job.payload, **job.options)]

    def _sql(self, job: Asked) -> list[Any]:
        if job.options.get("on_conflict") == "replace":
            job.options.pop("after", None)  # a circle would be an error of the database
        named = {{"in_": "delay"}.get(name, name): value for name, value in job.options.items()}
        element = json.dumps([{"kind": job.kind, "payload": job.payload, **named}], default=datetime.isoformat)
        try:
            with self._conn.transaction():
                return self._conn.execute("select id, created from supervisor.enqueue_many(%s)", [element]).fetchall()
        except UniqueViolation as error:  # another kind has the key, or a workflow that has started
            raise UniqueConflict(str(job.option("unique_key")), 0) from error

    def _many(self, *jobs: Asked) -> list[Any]:
        return enqueue_many(self._conn, [self._new(job) for job in jobs])

    def _batch(self, *jobs: Asked) -> list[Any]:
        *first, last = jobs
        added = enqueue_batch(self._conn, [self._new(job) for job in first], self._new(last))
        last.options["after"] = [*last.options.get("after", ()), *(one.id for one in added.jobs)]
        last.options.setdefault("after_failed", "run")
        return [*added.jobs, added.then]

    def _schedule(self, job: Asked) -> list[Any]:
        name = f"mix:{self._rng.randrange(2)}"
        timing = self._rng.choice([{"cron": "*/2 * * * * *"}, {"every": 2, "jitter": 1}])
        add_schedule(self._conn, name, job.kind, job.payload, **timing, **job.options)
        return [(None, False)]

    def _new(self, job: Asked) -> NewJob:
        if self._rng.random() < 0.5:
            return NewJob(job.kind, job.payload, **job.options)
        made: NewJob = HANDLERS[job.kind].at(**job.options).from_payload(job.payload)
        return made


_NOT_SCHEDULED: Final = {"in_", "run_at", "after", "after_failed", "on_conflict"}

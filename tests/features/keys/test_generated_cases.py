"""What gates do with many keys and jobs at once, on generated cases.

The tests of rates set the clock: the functions find another `clock_timestamp` first on their search path.

Elsewhere: each move by itself (test_keys_and_after_sql.py); rates by cost (test_rate_cost_sql.py);
overlaps (test_races.py).
"""

import random
from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise
from typing import Any, NamedTuple

import pytest

from supervisor import NewJob, enqueue_many
from supervisor.core.db.queries.run_ends import store_rate_costs_sync
from supervisor.core.model.claims import Lane
from tests.db.shared import own_db, shares_db
from tests.support.database import Database
from tests.support.gates import let_in, look
from tests.support.plans import buffers
from tests.support.queue import Held, Holder, work
from tests.support.sizes import FULL

pytestmark = shares_db

US = 1_000_000
TICK_US = 20_000
SLACK_US = 100_000
# The jobs of these keys differ in their limits, and have one of these fair keys. Jobs of other keys may be locked.
MIXED: dict[str, list[str | None]] = {"k0": [None], "k1": [None], "k2": ["a", "b"]}


# -- order and concurrency ------------------------------------------------------------------------


class Row(NamedTuple):
    """A row of gated."""

    id: int
    key: str
    waits: bool
    limit: int
    turn: int | None


def one_by_one(rows: Sequence[Row], locked: set[int], *, ordered: bool) -> set[int]:
    """The jobs of one key that are admitted after a check which decides about one job at a time."""
    admitted = {row.id for row in rows if not row.waits}
    line = [row for row in rows if row.waits and (ordered or row.id not in locked)]
    turns = iter(sorted((row.turn, row.id, row) for row in line if row.turn is not None))
    for place in line:
        row = place if place.turn is None else next(turns)[2]
        if len(admitted) >= row.limit or row.id in locked:
            break
        admitted.add(row.id)
    return admitted


@pytest.mark.parametrize("gate", ["ordering", "concurrency"])
def test_many_keys_pass_together_as_each_would_by_itself(db: Database, gate: str) -> None:
    rng, worker, operator = random.Random(gate), Holder(db), db.connect(autocommit=False)
    running: list[Held] = []
    passed = 0
    for _ in range(200 if FULL else 25):
        jobs = []
        for _ in range(rng.randrange(25)):
            key = f"k{rng.randrange(6)}"
            options: dict[str, Any] = {f"{gate}_key": key, "fair_key": rng.choice(MIXED.get(key, [None, "a", "b"]))}
            if gate == "concurrency":
                options["concurrency_limit"] = rng.choice([1, 3, 3, 3, 8, 8]) if key in MIXED else 3
            jobs.append(NewJob("k", **options))
        enqueue_many(worker.conn, jobs)
        ends = [job for job in running if rng.random() < 0.7]
        worker.ack(*ends)
        db.execute("select supervisor.deal_turns(3, 'k' || n, clock_timestamp()) from generate_series(0, 5) n")
        db.execute("update supervisor.gate_note set at = now()")
        rows = [Row(*row) for row in db.rows(
            f"select job_id, {gate}_key, gate is not null, coalesce(concurrency_limit, 1), turn"
            " from supervisor.gated order by job_id")]  # fmt: skip
        locked = {row.id for row in rows if row.waits and row.key not in MIXED and rng.random() < 0.2}
        operator.execute("select from supervisor.job where id = any (%s) for update", [list(locked)])

        passed += look(worker.conn).let_in

        by_key = [[row for row in rows if row.key == key] for key in {row.key for row in rows}]
        assert set(let_in(db)) == set().union(*(one_by_one(of, locked, ordered=gate == "ordering") for of in by_key))
        operator.rollback()
        running = [job for job in running if job not in ends] + worker.claim(100).jobs
    assert passed > 75


def test_a_worker_that_ends_jobs_of_more_keys_than_it_may_lock_leaves_the_rest_to_a_supervisor(db: Database) -> None:
    worker = Holder(db)
    jobs = [NewJob("k", concurrency_key=f"k{n % 100}", concurrency_limit=1) for n in range(300)]
    added = enqueue_many(worker.conn, jobs)
    assert look(worker.conn).looked == 100, "one note for each key"
    taken = worker.claim(300, acks=worker.claim(300).jobs).ids
    assert (len(taken), look(worker.conn).let_in) == (64, 36)
    assert let_in(db) == [job.id for job in added[100:200]]


def test_a_worker_hands_on_any_number_of_ordering_keys_with_few_locks_and_one_write_of_each_job(db: Database) -> None:
    worker = Holder(db)
    added = enqueue_many(worker.conn, [NewJob("k", ordering_key=f"k{n % 100}") for n in range(190)])
    look(worker.conn)
    first = worker.claim(300).jobs
    updates = "select pg_stat_get_xact_tuples_updated('supervisor.job'::regclass)"
    with worker.conn.transaction():
        [(before,)] = worker.conn.execute(updates)
        assert worker.claim(300, acks=first).ids == [job.id for job in added[100:]]
        assert worker.conn.execute(updates).fetchall() == [(before + 90,)]
        locks = "select count(*) from pg_locks where pid = %s and locktype = 'advisory' and mode = 'ExclusiveLock'"
        assert db.value(locks, [worker.conn.info.backend_pid]) == 64
        late = enqueue_many(db.connect(), [NewJob("k", ordering_key="k99")])
        assert look(db.connect()).let_in == 0, "the key looks held, and this look takes the note of the new job"
    assert look(worker.conn).let_in == 1
    assert worker.claim(300).ids == [late[0].id]


@pytest.mark.parametrize("options", [{"ordering_key": "k{}"}, {"concurrency_key": "k{}", "concurrency_limit": 1}])
def test_a_claim_takes_the_jobs_that_its_acks_admit_as_the_last_ones_of_their_lanes(
    db: Database, options: dict[str, Any]
) -> None:
    rng, worker = random.Random(str(options)), Holder(db)
    lanes = [Lane(queue, priority) for queue in "ab" for priority in (0, 5)]

    def add(key: int | None, **more: Any) -> tuple[Lane, str, int]:
        lane, kind = rng.choice(lanes), rng.choice(["k", "k", "k", "foreign"])
        keys = {name: value.format(key) if name.endswith("key") else value for name, value in options.items()}
        job = NewJob(kind, queue=lane.queue, priority=lane.priority, **({} if key is None else keys), **more)
        return lane, kind, enqueue_many(worker.conn, [job])[0].id

    for _ in range(400 if FULL else 40):
        for key in range(5):
            add(key)
        look(worker.conn)
        ends = worker.claim(100, lanes=lanes).jobs
        next_ones = [add(key) for key in range(4)]
        add(4, in_=3600)
        due = [add(None) for _ in range(rng.choice([0, 0, 1, 3]))] + next_ones
        mine, limit = rng.sample(lanes, rng.choice([1, 3, 4, 4])), rng.choice([1, 2, 100])

        taken = worker.claim(limit, acks=ends, lanes=mine, foreign=["foreign"])

        in_line = [job_id for lane in mine for its, kind, job_id in due if its == lane and kind == "k"]
        assert taken.ids == in_line[:limit]
        assert sorted(taken.ids + worker.claim(100, lanes=lanes).ids) == sorted(job_id for _, _, job_id in due)
        db.execute("delete from supervisor.job; delete from supervisor.gated")


def test_a_job_that_is_due_at_the_latest_time_does_not_start_when_it_gets_its_key(db: Database) -> None:
    worker = Holder(db)
    never = db.value("select supervisor.parked_at()")
    enqueue_many(worker.conn, [NewJob("k", ordering_key="a"), NewJob("k", ordering_key="a", run_at=never)])
    look(worker.conn)
    assert worker.claim(5, acks=worker.claim(5).jobs).ids == []
    assert (len(let_in(db)), worker.claim(5).ids) == (1, [])


@own_db
def test_to_hand_on_a_key_reads_none_of_the_jobs_that_wait_behind_it(db: Database) -> None:
    """The wake-up for the next job once read the whole index of the lanes."""
    worker = Holder(db)
    db.execute("insert into supervisor.waiting values (1)")
    enqueue_many(worker.conn, [NewJob("k", ordering_key="a")] * 20)
    look(db.connect())  # so that the worker's connection makes its plans within an ack

    def pages() -> int:
        jobs = worker.claim(5).jobs
        assert len(jobs) == 1
        return buffers(worker.conn, lambda to: work(to, worker.session, 5, acks=jobs, lanes=[Lane("other", 0)]))

    few = min(pages() for _ in range(7))
    enqueue_many(worker.conn, [NewJob("k", ordering_key="a")] * 20_000)
    assert min(pages() for _ in range(3)) < few + 50


# -- rates ----------------------------------------------------------------------------------------


class Paced:
    """A worker and a gatekeeper of the jobs of one rate_key. Time passes only by `wait`."""

    def __init__(self, db: Database, limit: int, period_s: float, costs: Sequence[int | None]) -> None:
        self.worker = Holder(db)
        self.conn = self.worker.conn
        options: dict[str, Any] = {"rate_key": "r", "rate_limit": limit, "rate_period": period_s}
        added = enqueue_many(self.conn, [NewJob("k", rate_cost=cost, **options) for cost in costs])
        self.costs = {job.id: cost or 1 for job, cost in zip(added, costs, strict=True)}
        self.starts: list[tuple[int, int]] = []
        """When each job was claimed, in microseconds, and its cost."""
        self.now = int(db.value("select extract(epoch from clock_timestamp())") + 1) * US
        db.execute(
            "create function public.clock_timestamp() returns timestamptz language sql"
            " return timestamptz 'epoch' + current_setting('test.now')::bigint * interval '1 microsecond'"
        )
        self.conn.execute("set search_path = public, pg_catalog")
        self.wait(0)

    def wait(self, microseconds: int) -> None:
        self.now += microseconds
        self.conn.execute("select set_config('test.now', %s, false)", [str(self.now)])

    def claim(self, most: int, acks: Sequence[Held] = ()) -> tuple[list[Held], float | None]:
        """The claimed jobs, and the seconds until the next one is due."""
        claim = self.worker.claim(most, acks=acks)
        self.starts += [(self.now, self.costs[job.id]) for job in claim.jobs]
        return claim.jobs, claim.next_s

    def most_within(self, microseconds: int) -> int:
        """The most that the starts have cost within any such time, without the dearest of them, plus 1."""
        times, costs = zip(*self.starts, strict=True)
        within = (costs[bisect_left(times, at) : bisect_left(times, at + microseconds)] for at in set(times))
        return max(sum(some) - max(some) + 1 for some in within)


RATES = [
    (30, 1, [None]), (51, 1, [None]), (100, 1, [None]), (333, 1.5, [None]), (277, 4.5, [None]),
    (10_000, 1, [20, 70, 150]), (10_000, 1, [*[100] * 30, 200, 3000]), (30_000, 4, [*[100] * 30, 4000]),
]  # fmt: skip


@own_db
@pytest.mark.parametrize("seed", range(20 if FULL else 1))
@pytest.mark.parametrize(("limit", "period_s", "costs"), RATES)
def test_no_period_has_more_starts_than_the_limit_whenever_jobs_are_claimed_and_however_they_end(
    db: Database, limit: int, period_s: float, costs: list[int | None], seed: int
) -> None:
    rng = random.Random(f"{limit} {seed}")
    key = Paced(db, limit, period_s, rng.choices(costs, k=3 * limit // min(cost or 1 for cost in costs)))
    running: list[Held] = []
    until, stalled_until = key.now + 2.5 * period_s * US, 0
    while key.now < until:
        key.wait(rng.choice([1, 3_000, TICK_US, 2 * TICK_US, 3 * TICK_US]))
        if rng.random() < 0.3:  # as after an enqueue
            key.conn.execute("insert into supervisor.gate_note (gate, key) values (4, 'r')")
        look(key.conn)
        if rng.random() < 0.01:
            stalled_until = key.now + rng.randrange(US // 2)
        if key.now < stalled_until:
            continue
        key.wait(rng.choice([0, 0, 0, 15_000]))
        ends = [job for job in running if rng.random() < 0.5]
        running = [job for job in running if job not in ends]
        if ends and rng.random() < 0.3:
            event = rng.choice(["failed", "released", "dead", "crashed"])
            key.worker.settle(ends.pop(), event, error="E", base_s=0.0, cap_s=0.0)
        running += key.claim(rng.choice([1, 1000, 1000]), acks=ends)[0]

    assert limit / 4 < key.most_within(int(period_s * US)) <= limit
    assert key.most_within(TICK_US) <= 1 + limit * (TICK_US + SLACK_US) / (period_s * US), "evenly"
    for (at, cost), (then, _) in pairwise(key.starts):
        step_us = cost * period_s * US / limit
        assert step_us < TICK_US or then - at >= step_us


@own_db
@pytest.mark.parametrize(("limit", "period_s"), [(50, 1), (100, 1), (5_000, 1), (6_000, 60)])
def test_a_key_starts_nearly_as_many_jobs_as_its_limit_allows(db: Database, limit: int, period_s: int) -> None:
    """The gatekeeper and the worker come when they are told to, each half a millisecond late."""
    per_s = limit // period_s
    key = Paced(db, limit, period_s, [None] * (4 * per_s))
    jobs: list[Held] = []
    begin = key.now + US // 2  # the first group is larger
    while key.now < begin + 2 * US:
        note_s = look(key.conn).next_s
        key.wait(500)
        jobs, due_s = key.claim(1000, acks=jobs)
        key.wait(round(US * min(seconds for seconds in (note_s, due_s) if seconds is not None)))

    assert sum(begin <= at < begin + 2 * US for at, _ in key.starts) >= 0.95 * 2 * per_s
    assert key.most_within(period_s * US) <= limit
    assert db.value("select count(*) from supervisor.rate") < 150, "one row for each claim of a span"


@own_db
def test_a_claim_that_comes_after_the_next_check_delays_the_key_by_no_more_than_its_own_lateness(db: Database) -> None:
    key = Paced(db, 50, 1, [None] * 3)
    key.wait(round(US * (look(key.conn).next_s or 0)))
    note_s = look(key.conn).next_s or 0
    assert len(key.claim(5)[0]) == 1
    assert round(note_s * US) <= TICK_US
    key.wait(round(note_s * US))
    assert look(key.conn).let_in == 1


@own_db
@pytest.mark.parametrize("spent", [5, 20])
def test_groups_of_a_fast_key_follow_what_its_runs_really_cost(db: Database, spent: int) -> None:
    key = Paced(db, 2_000, 1, [10] * 1_500)
    jobs: list[Held] = []
    for _ in range(3 * US // TICK_US):
        look(key.conn)
        store_rate_costs_sync(key.conn, db.schema, key.worker.session, [(job.id, job.token, spent) for job in jobs])
        jobs, _ = key.claim(1000, acks=jobs)
        key.wait(TICK_US)

    assert len(key.starts) * spent == pytest.approx(3 * 2_000, rel=0.1)

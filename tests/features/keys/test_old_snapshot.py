"""An old snapshot keeps the dead rows of a key. Its scans must begin after them, and still find each live job."""

import itertools
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from supervisor import NewJob, enqueue_many
from tests.support.gates import bring_notes, let_in, look
from tests.support.queue import Holder
from tests.support.waiting import wait_until

ORDERED = {"ordering_key": "k"}
ALONE = {"concurrency_key": "k", "concurrency_limit": 1}
LIMITED = {"concurrency_key": "k", "concurrency_limit": 5}
RATED = {"rate_key": "k", "rate_limit": 5000, "rate_period": 1}
PAGES = """
select sum(pg_stat_get_xact_blocks_fetched(c.oid))::int from pg_class c left join pg_index i on i.indexrelid = c.oid
 where coalesce(i.indrelid, c.oid)::regclass::text ~ '^supervisor.(gated|rate|rate_owed|key_mark|key_bound)$'
"""
BASELINES = "select count(*)::int from supervisor.key_mark where gate > 0"
PRUNE = "select supervisor.prune_marks(100000)"
ADD_DEAD_ROWS = """
insert into supervisor.gated (job_id, gate, due_at, ordering_key, concurrency_key, concurrency_limit,
                              rate_key, rate_limit, rate_period, fair_key, turn, priority)
select nextval('supervisor.job_id_seq'), gate, now(), 'k', 'k', 1, 'k', 1, '1 s', repeat('f', 300), turn, priority
  from unnest('{null, 2, 3, 3, 3, 4, 4}'::int[], '{null, null, null, 1, null, null, 1}'::int[],
              '{0, 0, 0, 0, -1, 0, 0}'::int[]) as kinds (gate, turn, priority), generate_series(1, 3000);
delete from supervisor.gated where length(fair_key) = 300;
insert into supervisor.rate (key, started_at, until) select 'k', now(), now() from generate_series(1, 20000);
insert into supervisor.rate_owed (key, cost, until) select 'k', 1, now() from generate_series(1, 20000);
delete from supervisor.rate;
delete from supervisor.rate_owed
"""
REWRITE = """
update supervisor.gated g
   set priority = n.priority, turn = n.level * supervisor.turns_per_priority() + n.place,
       due_at = now() - n.place * interval '1 s'
  from unnest(%s::bigint[], %s::int[], %s::int[], %s::int[]) as n (id, priority, level, place) where g.job_id = n.id
"""
BELOW_BOUNDS = """
select g.job_id
  from supervisor.gated g, supervisor.key_bounds(3, 'k', null) of_key,
       supervisor.key_bounds(3, 'k', g.priority) of_level,
       supervisor.key_bounds(3, 'k', floor(g.turn::numeric / supervisor.turns_per_priority())::smallint) of_range
 where g.turn < greatest(of_key.turn, of_range.turn) or g.priority <> all (of_key.levels)
    or (g.due_at, g.job_id) < (of_key.due_at, of_key.job_id)
    or (g.due_at, g.job_id) < (of_level.due_at, of_level.job_id)
    or g.turn is null and (g.due_at, g.job_id) < (of_key.undealt_at, of_key.undealt_id)
"""


@pytest.fixture
def backup(db):
    with db.connect(autocommit=False) as conn:
        conn.execute("set transaction isolation level repeatable read")
        conn.execute("select 1")
        yield conn


def add(conn, count=1, **options):
    return [one.id for one in enqueue_many(conn, [NewJob("k", **options)] * count)]


def finish(db, conn):
    """Check the gates, and cancel the jobs that they admit. Return their ids, and the pages that the check has read."""
    bring_notes(db)
    with conn.transaction():
        [(before,)] = conn.execute(PAGES)
        look(conn)
        [(after,)] = conn.execute(PAGES)
    ids = let_in(db)
    db.execute("select supervisor.cancel_job(%s::bigint[])", [ids])
    return ids, after - before


def make_baseline(db, conn, key):
    """Let some jobs of a key with many dead rows pass, which gives it a baseline."""
    db.execute(ADD_DEAD_ROWS)
    for _ in range(3):
        add(conn, **key)
        finish(db, conn)
    assert db.value(BASELINES)


@pytest.mark.pg("15", "18")
@pytest.mark.parametrize(
    "options",
    [
        [ORDERED],
        [LIMITED],
        [RATED],
        [ORDERED | LIMITED | RATED],
        [LIMITED | {"priority": priority} for priority in (-1, 0)],
        [LIMITED | {"fair_key": tenant} for tenant in "ab"],
        [RATED | {"fair_key": "a", "priority": priority} for priority in (-1, 0)],
    ],
    ids=["order", "concurrency", "rate", "all", "priorities", "fair", "fair priorities"],
)
def test_a_gate_check_costs_the_same_after_many_jobs_of_its_key(db, backup, options):
    conn = db.connect()

    def cost():
        pages = []
        for _ in range(10):
            waiting = {job_id for one in options for job_id in add(conn, **one)}
            pages.append(0)
            while waiting:
                ids, read = finish(db, conn)
                waiting -= set(ids)
                pages[-1] += read
        return sorted(pages)[len(pages) // 2]

    first = cost()
    db.execute(ADD_DEAD_ROWS)
    last = cost()
    assert last <= 4 * first + 60, (first, last)


def test_busy_keys_get_no_baselines_without_an_old_snapshot(db):
    """Reading baselines costs more than the few dead rows of such keys. It halved their throughput."""
    conn = db.connect()
    jobs = [NewJob("k", concurrency_key=f"k{n % 20}", concurrency_limit=5, fair_key=f"f{n % 7}") for n in range(2000)]
    waiting = {job.id for job in enqueue_many(conn, jobs)}
    while waiting:
        waiting -= set(finish(db, conn)[0])
    assert db.value("select count(*) from supervisor.key_mark") == 0


@pytest.mark.parametrize("key", [ORDERED, ALONE, ALONE | {"fair_key": "a"}], ids=["order", "concurrency", "fair"])
@pytest.mark.parametrize("level", ["read committed", "repeatable read"])
def test_a_job_that_commits_below_the_baseline_is_next(db, backup, key, level):
    conn = db.connect()
    make_baseline(db, conn, key)
    with db.connect(autocommit=False) as producer:
        producer.execute(f"set transaction isolation level {level}")
        late = add(producer, **key)
        baselines = db.value(BASELINES)
        make_baseline(db, conn, key)
        assert db.value(BASELINES) > baselines
        later = add(conn, **key)
    assert [finish(db, conn)[0] for _ in range(2)] == [late, later]


@pytest.mark.parametrize("level", ["read committed", "repeatable read"])
def test_a_job_that_was_added_before_the_first_baseline_is_found(db, backup, level):
    conn = db.connect()
    with db.connect(autocommit=False) as producer:
        producer.execute(f"set transaction isolation level {level}")
        late = add(producer, **ORDERED)
        db.execute(ADD_DEAD_ROWS)
        for _ in range(3):
            assert add(conn, **ORDERED) == finish(db, conn)[0]
        later = add(conn, **ORDERED)
    assert [finish(db, conn)[0] for _ in range(2)] == [late, later]


def test_a_job_that_ran_before_the_baseline_keeps_its_permit(db, backup):
    worker, key = Holder(db), {"concurrency_key": "k", "concurrency_limit": 2}
    add(worker.conn, **key)
    look(worker.conn)
    [running] = worker.claim().jobs
    db.execute(ADD_DEAD_ROWS)
    for job_id in add(worker.conn, 5, **key):
        bring_notes(db)
        look(worker.conn)
        assert let_in(db) == [running.id, job_id]
        db.execute("select supervisor.cancel_job(array[%s::bigint])", [job_id])
    assert db.value(BASELINES)


@pytest.mark.parametrize("seed", range(3))
def test_retried_and_rescheduled_jobs_pass_in_order_under_baselines(db, backup, seed):
    conn, rng, ended, seconds = db.connect(), random.Random(seed), [], itertools.count(1)
    make_baseline(db, conn, ALONE)
    for _ in range(40):
        ids = add(conn, 2, priority=rng.choice([-1, 0, 1]), **ALONE)
        if rng.random() < 0.3:
            db.execute("select supervisor.set_due(%s, now() - %s * interval '1 s')", [ids[1], next(seconds)])
        if ended and rng.random() < 0.3:
            db.execute("select supervisor.retry_job(array[%s::bigint])", [ended.pop(0)])
        first = db.value("select job_id from supervisor.gated where gate = 3 order by priority, due_at, job_id limit 1")
        assert finish(db, conn)[0] == [first]
        ended.append(first)


@pytest.mark.parametrize("level", [-3, 0, 5])
@pytest.mark.parametrize("priority", [-1, 0, 5])
def test_a_turn_in_the_range_of_another_priority_is_found(db, backup, priority, level):
    """Release 0.10 dealt all turns in the range of priority 0."""
    conn = db.connect()
    ids = add(conn, 6, fair_key="a", priority=priority, **ALONE)
    db.execute("update supervisor.gated set turn = %s * supervisor.turns_per_priority() + job_id", [level])
    db.execute(ADD_DEAD_ROWS)
    assert [finish(db, conn)[0] for _ in ids] == [[job_id] for job_id in ids]
    assert db.value(BASELINES)


@pytest.mark.parametrize("seed", range(3))
def test_no_bound_is_above_a_waiting_job_whatever_has_written_it(db, seed):
    conn, rng = db.connect(), random.Random(seed)
    ids = add(conn, 12, fair_key="a", **ALONE)
    for _ in range(30):
        some = rng.sample(ids, 4)
        priorities, levels = ([rng.choice([-100, -1, 0, 5]) for _ in some] for _ in range(2))
        conn.execute(REWRITE, [some, priorities, levels, rng.sample(range(1000), 4)])
        assert conn.execute(BELOW_BOUNDS).fetchall() == []
        if rng.random() < 0.5:
            conn.execute("select supervisor.mark_keys(3, '{k}', -1000, 0)")
            assert conn.execute(BELOW_BOUNDS).fetchall() == []
    assert db.value(BASELINES)


def test_keys_without_dead_rows_store_nothing(db):
    conn = db.connect()
    add(conn, 20, **ORDERED | LIMITED | RATED)
    while db.value("select count(*) from supervisor.job"):
        finish(db, conn)
    assert db.rows("select key from supervisor.key_mark union all select key from supervisor.key_bound") == []


def test_baselines_and_bounds_are_deleted_once_no_snapshot_is_old(db, backup):
    conn = db.connect()
    make_baseline(db, conn, ORDERED)
    waiting = add(conn, **ORDERED)
    conn.execute("do $$ begin for i in 1..1001 loop perform pg_current_xact_id(); commit; end loop; end $$")
    assert db.value(PRUNE) == 0
    backup.rollback()
    wait_until(lambda: db.value(PRUNE))
    assert db.rows("select key from supervisor.key_mark union all select key from supervisor.key_bound") == []
    assert finish(db, conn)[0] == waiting


def test_baselines_and_bounds_are_deleted_after_an_hour_although_a_snapshot_is_old(db, backup):
    conn = db.connect()
    make_baseline(db, conn, ORDERED)
    for _ in range(30):
        add(conn, ordering_key="other")
    db.execute("select supervisor.cancel_job(array(select id from supervisor.job))")
    conn.execute("do $$ begin for i in 1..1001 loop perform pg_current_xact_id(); commit; end loop; end $$")
    db.execute("update supervisor.key_mark set made_at = now() - interval '59 minutes'")
    assert db.value(PRUNE) == 0
    db.execute("update supervisor.key_mark set made_at = now() - interval '61 minutes'")
    stored = [one for (one,) in db.rows("select id from supervisor.key_bound")]
    for _ in range(20):  # the key stays busy between the batches
        db.execute("select supervisor.prune_marks(15)")
        assert add(conn, **ORDERED) == finish(db, conn)[0]
    assert db.rows("select key from supervisor.key_bound where id = any (%s)", [stored]) == []
    assert db.rows("select key from supervisor.key_mark where made_at < now() - interval '1 hour'") == []
    assert db.value(BASELINES)


def test_pruning_does_not_read_the_rows_that_it_has_deleted(db, backup):
    def pages_read(count):
        conn = db.connect()
        conn.execute("insert into supervisor.key_mark (gate, key, made_at) values (0, '', now() - interval '2 hours')")
        for table in ("key_mark", "key_bound"):
            keys = "select 2, sha256(int4send(n)) from generate_series(1, %s) n"
            conn.execute(f"insert into supervisor.{table} (gate, key) {keys}", [count])
        pages, deleted = 0, None
        while deleted != 0:
            with conn.transaction():
                [(before,)] = conn.execute(PAGES)
                [(deleted,)] = conn.execute("select supervisor.prune_marks(100)")
                [(after,)] = conn.execute(PAGES)
            pages += after - before
        assert db.rows("select key from supervisor.key_mark union all select key from supervisor.key_bound") == []
        return pages

    small = pages_read(1000)
    assert pages_read(10_000) <= 13 * small


def test_no_key_gets_a_baseline_while_bounds_are_being_deleted(db, backup):
    conn = db.connect()
    make_baseline(db, conn, ORDERED)
    waiting = [job_id for _ in range(10) for job_id in add(conn, **ORDERED)]
    db.execute("update supervisor.key_mark set made_at = now() - interval '2 hours'")
    while db.value(BASELINES):
        db.execute("select supervisor.prune_marks(2)")
    conn.execute("select supervisor.mark_keys(2, '{k}', -1000, 0)")
    assert db.value(BASELINES) == 0
    assert db.value(PRUNE)
    assert [finish(db, conn)[0] for _ in waiting] == [[job_id] for job_id in waiting]


def test_pruning_begins_after_an_open_baseline_and_no_worker_can_stop_it(db, backup):
    conn, worker = db.connect(), db.connect(autocommit=False)
    make_baseline(db, conn, ORDERED)
    waiting = [job_id for _ in range(10) for job_id in add(conn, **ORDERED)]
    db.execute("update supervisor.key_mark set made_at = now() - interval '2 hours'")
    worker.execute("select supervisor.mark_keys(2, '{k}', -1000, 0)")
    assert db.value(PRUNE) == 0
    worker.commit()
    assert db.value("select supervisor.prune_marks(2)")

    worker.execute("select supervisor.mark_keys(2, '{k}', -1000, 0)")
    assert db.value(PRUNE)
    worker.commit()

    assert db.rows("select key from supervisor.key_mark union all select key from supervisor.key_bound") == []
    assert [finish(db, conn)[0] for _ in waiting] == [[job_id] for job_id in waiting]


def test_pruning_begins_although_workers_pass_the_lock_on(db, backup):
    conn, pruner = db.connect(), db.connect()
    make_baseline(db, conn, ORDERED)
    db.execute("update supervisor.key_mark set made_at = now() - interval '2 hours'")
    pass_on = "select pg_advisory_unlock(supervisor.marks_key()), pg_try_advisory_lock(supervisor.marks_key())"
    is_awaited = "select exists (select from pg_locks where not granted and pid = %s)"
    conn.execute("select pg_advisory_lock(supervisor.marks_key())")

    def prunes():
        pruning = pool.submit(pruner.execute, PRUNE)
        while not pruning.done():
            if conn.execute(is_awaited, [pruner.info.backend_pid]).fetchone()[0]:
                conn.execute(pass_on)
        return pruning.result().fetchone()[0]

    with ThreadPoolExecutor(1) as pool:
        wait_until(prunes)  # on a slow machine, a wait may end before it is seen
    assert db.value(BASELINES) == 0

"""Calls of the published release that are under way while the schema is migrated.

A script inside of a transaction has no doors. So such a call waits for a table that the migration has locked, and then
goes on with its old text, on the new tables and with the new functions.

Each test holds many calls like that, in a migration whose transaction it keeps open.
"""

import json
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import psycopg
import pytest

from supervisor.core.db.schema.migrate import known_version, migrate
from supervisor.core.db.schema.script import script
from tests.support.gates import bring_notes, look
from tests.upgrade.releases import LAST, restore

pytestmark = [pytest.mark.slow, pytest.mark.pg("18")]  # the server that wrote the dump

WAITING = "select count(*)::int from pg_stat_activity where datname = current_database() and wait_event = 'relation'"
STRANDED = """
select id from supervisor.jobs where status = 'queued' and waits_for is null and run_at = supervisor.parked_at()
"""
GATES = {
    "order": "ordering_key => '{key}'",
    "concurrency": "concurrency_key => '{key}', concurrency_limit => 1",
    "rate": "rate_key => '{key}', rate_limit => 1, rate_period => '1 s'",
    "parents": "after => array[1]",
}
OPTIONS = {
    **GATES,
    "plain": "priority => 0",
    "later": "delay => '1 ms'",
    "fair": "fair_key => 'of {{who}}'",
    "start": "start_within => '1 h'",
    "all": ", ".join([*GATES.values(), "fair_key => 'of {{who}}', start_within => '1 h'"]),
}
AS_STORED = """
select j.payload, j.fair_key, j.unique_key is null, j.start_by is null, j.run_at = supervisor.parked_at(), g.gate,
       g.ordering_key is null, g.concurrency_limit, g.rate_limit,
       array(select parent from supervisor.job_after where child = j.id)
  from supervisor.job j left join supervisor.gated g on g.job_id = j.id where j.id = %s
"""
WORK = """
select id, claims
  from supervisor.work({session}, '{{{ids}}}', '{{{ones}}}', '{{{ones}}}', 2, '{{{queue}}}', '{{0}}', '{{-infinity}}',
                       '{{0}}', 9, '1 h', 9, null, 9, '{{}}', null, null, null, null)
 where lane is not null
"""
CHECK_GATES = "select looked from supervisor.pass_gates('-infinity', 100)"
# A script that changes no table does not take this lock itself.
LOCK_GATES = "select pg_advisory_xact_lock(hashtextextended('pg-supervisor gates supervisor', 0))"


@pytest.fixture
def release():
    return LAST


def upgrade_of(db):
    since = db.value("select max(version) from supervisor.migration")
    return script("supervisor", since)


@pytest.fixture
def old(blank_db, release):
    """A database of the published release, in which no job waits."""
    restore(blank_db, release)
    blank_db.execute(
        "truncate supervisor.job, supervisor.gated, supervisor.gate_note, supervisor.job_after, supervisor.step"
    )
    if blank_db.value("select to_regclass('supervisor.kind_parking')"):  # a paused kind adds timers of its own
        blank_db.execute("truncate supervisor.kind_parking")
    return blank_db


@pytest.fixture(params=["first call", "later call"])
def across_the_migration(request, old):
    """A session that has made a call before has its plans, and so it waits at another place."""
    return partial(held, old, warm=request.param == "later call")


def held(db, calls, *, warm):
    """Begin the *calls* before the migration commits. Returns the rows or the error of each."""
    conns = {name: db.connect() for name in calls}
    for name in calls if warm else ():
        with conns[name].transaction(force_rollback=True):
            conns[name].execute(calls[name])

    def outcome(conn, call):
        try:
            return conn.execute(call).fetchall()
        except psycopg.Error as error:
            return error

    with ThreadPoolExecutor(len(calls)) as pool, db.connect(autocommit=False) as migration:
        migration.execute(upgrade_of(db))
        migration.execute("lock supervisor.job, supervisor.gated, supervisor.need")
        migration.execute(LOCK_GATES)
        begun = {name: pool.submit(outcome, conns[name], call) for name, call in calls.items()}
        db.wait_for(WAITING, len(calls))
    return {name: call.result() for name, call in begun.items()}


def enqueue(options, key, queue="default"):

    given = f"queue => '{queue}', {options.format(key=key)}"
    return f"""select id from supervisor.enqueue('k', '{{"who": "me"}}', {given})"""


def failures(outcomes):
    return {name: str(outcome) for name, outcome in outcomes.items() if isinstance(outcome, Exception)}


@pytest.mark.parametrize("unique", ["", ", unique_key => '{key}', on_conflict => 'replace'"])
def test_an_enqueue_adds_the_job_that_it_would_have_added_before(old, across_the_migration, unique):
    def calls(when):
        return {name: enqueue(options + unique, f"{when} {name}") for name, options in OPTIONS.items()}

    expected = {name: old.rows(AS_STORED, [old.value(call)]) for name, call in calls("before").items()}
    for name in list(OPTIONS)[::2] if unique else ():
        old.execute("select supervisor.enqueue('k', unique_key => %s)", [f"during {name}"])

    outcomes = across_the_migration(calls("during"))

    assert failures(outcomes) == {}
    assert {name: old.rows(AS_STORED, rows[0]) for name, rows in outcomes.items()} == expected
    for _ in GATES:
        bring_notes(old)
        look(old.connect())
    assert old.rows("select id from supervisor.job where run_at = supervisor.parked_at()") == []


def test_a_bulk_enqueue_adds_all_of_its_jobs(old, across_the_migration):
    bulks = {
        "plain": [{}, {}],
        "unique": [{"unique_key": "a"}, {}],
        "order": [{"ordering_key": "a"}, {}],
        "fair": [{"fair_key": "a"}, {}],
        "parents": [{"after": [1]}, {"fair_key": "a"}],
    }
    calls = {
        name: f"select id from supervisor.enqueue_many('{json.dumps([{'kind': name, **job} for job in jobs])}')"
        for name, jobs in bulks.items()
    }
    calls["batch"] = """select id from supervisor.enqueue_batch('[{"kind": "batch"}]', '{"kind": "batch"}')"""

    outcomes = across_the_migration(calls)

    counts = "select kind, count(*)::int from supervisor.job group by 1"
    assert failures(outcomes) == {}
    assert dict(old.rows(counts)) == dict.fromkeys(calls, 2)


def test_the_end_of_a_run_lets_the_next_job_of_its_key_run(old, across_the_migration):
    session = 7
    old.execute(f"select supervisor.open_session({session}, null, 'old', 600)")
    ends = {
        "work": WORK,
        "result": "select supervisor.finish_with_results({session}, '{{{ids}}}', '{{1}}', '{{1}}', 2,"
        " '{{7}}', '{{60}}')",
        **{
            event: f"select supervisor.settle({{session}}, array[{{ids}}], array[1], array['{event}'], array['why'],"
            " array['permanent'], array[0], array[1], array[1], 2, 60)"
            for event in ("done", "dead")
        },
    }
    calls, seconds = {}, []
    for gate in ("order", "concurrency"):
        for end, call in ends.items():
            queue = f"{gate}_{end}"
            first, second = (old.value(enqueue(GATES[gate], queue, queue)) for _ in range(2))
            old.execute(CHECK_GATES)
            assert old.rows(WORK.format(session=session, ids="", ones="", queue=queue)) == [(first, 1)]
            calls[queue] = call.format(session=session, ids=first, ones=1, queue=queue)
            seconds.append((second,))

    outcomes = across_the_migration(calls)

    assert failures(outcomes) == {}
    look(old.connect())
    assert old.rows(STRANDED) == []
    assert old.rows("select id from supervisor.job where run_at <= now() order by id") == seconds


@pytest.mark.parametrize("first", ["parents", "order", "concurrency", "rate"])
def test_a_check_of_the_gates_admits_the_jobs(old, across_the_migration, first):
    """It waits in the old function of the first gate that has a note, and calls new ones for the other keys."""
    gates = ["parents", "order", "concurrency", "rate"]
    jobs = [(old.value(enqueue(GATES[gate], key)),) for gate in gates[gates.index(first) :] for key in "ab"]

    calls = {"gates": CHECK_GATES, "notes": CHECK_GATES.replace("pass_gates", "pass_notes")}
    # The migration has the lock of the gates. So pass_gates waits only to read the needs, and says "not checked".
    assert across_the_migration(calls) == {"gates": [(-1,)], "notes": [(len(jobs),)]}

    assert old.rows("select id from supervisor.job where run_at <= now() order by id") == jobs


@pytest.mark.parametrize("release", ["0.2.0"])  # a script that changes no table takes no lock
def test_a_migration_waits_for_a_check_of_the_gates_that_has_begun(old):
    jobs = [(old.value(enqueue(gate, "a")),) for gate in GATES.values()]
    migration = old.connect(autocommit=False)
    waits = "select wait_event in ('advisory', 'PgSleep') from pg_stat_activity where pid = %s"

    with ThreadPoolExecutor(2) as pool, old.connect(autocommit=False) as holder:
        holder.execute("lock supervisor.gate_note")
        check = pool.submit(old.connect().execute, CHECK_GATES)
        old.wait_for(WAITING, 1)
        upgrade = pool.submit(migration.execute, upgrade_of(old))
        old.wait_for(waits, True, 30, [migration.info.backend_pid])
    upgrade.result()
    migration.commit()

    assert check.result().fetchall() == [(len(jobs),)]
    assert old.rows("select id from supervisor.job where run_at <= now() order by id") == jobs


@pytest.mark.parametrize("table", ["job", "gated"])
@pytest.mark.parametrize("release", ["0.2.0"])
def test_the_script_and_a_transaction_that_needs_more_tables_do_not_deadlock(old, table):
    with ThreadPoolExecutor(1) as pool, old.connect(autocommit=False) as caller:
        caller.execute(f"select from supervisor.{table}")
        migration = old.connect()
        upgrade = pool.submit(migration.execute, upgrade_of(old))
        waits = "select wait_event from pg_stat_activity where pid = %s"
        old.wait_for(waits, "PgSleep", 30, [migration.info.backend_pid])
        caller.execute(enqueue(GATES["order"], "a"))
    upgrade.result()

    assert old.value("select max(version) from supervisor.migration") == known_version()
    assert old.value("select count(*)::int from supervisor.job") == 1


@pytest.mark.parametrize("release", ["0.2.0"])
def test_the_script_gives_up_after_the_callers_lock_timeout_and_leaves_that_setting_as_it_was(old):
    migration = old.connect(autocommit=False)
    with old.connect(autocommit=False) as holder:
        holder.execute("select from supervisor.job")
        with pytest.raises(psycopg.errors.LockNotAvailable, match=r"pid \d+.*autocommit_block"):
            migration.execute(f"set local lock_timeout = '300ms'; {upgrade_of(old)}")
    migration.rollback()

    migration.execute(f"set local lock_timeout = '2min'; {upgrade_of(old)}")

    assert migration.execute("show lock_timeout").fetchone() == ("2min",)


@pytest.mark.parametrize("release", ["0.2.0"])
def test_a_migration_names_the_objects_that_depend_on_a_function_which_it_must_replace(old):
    old.execute(
        "create function public.greet() returns bigint begin atomic select id from supervisor.enqueue('k'); end"
    )
    old.execute("create view public.added as select id from supervisor.enqueue('k')")

    with pytest.raises(psycopg.errors.DependentObjectsStillExist) as refused:
        migrate(old.conninfo)

    first_line = str(refused.value).splitlines()[0]
    assert all(words in first_line for words in ("greet()", "view added", "Drop what depends on it")), first_line
    assert old.value("select max(version) from supervisor.migration") == 29

"""What users have stored with a release is whole after a migration.

Each stored-VERSION.sql.gz is a pg_dump of a database of that release. It has queued, done and dead jobs with each kind
of key, results, events, an inbox, schedules, and settings of queues.

That of 0.2.0 also has jobs that are encrypted with KEY. Four orders have finished two steps each: three wait for a
signal, for other jobs and for a time, and one is in doubt about its third step. Three mails wait for a closed need.
That of 0.3.0 has the same, and jobs with branches, caught errors, messages, streams, deadlines and `when_dead` jobs.
That of 0.4.0 adds strict workflows, edited jobs, unreceived messages, interval schedules and Celery tasks.
That of 0.5.0 adds `@workflow` jobs, compensations in each state, and `on_failure` handlers.
That of 0.6.0 adds held compensations, rejected jobs, a paused kind, debounced jobs and isolated kinds.
That of 0.7.0 adds a quarantine, priorities at a key, messages for a held workflow, and agents that await an approval.
That of 0.8.0 adds compensated gathers, exact results of child jobs, and the recorded starts of a lost machine.
That of 0.9.0 adds children that a compensation gets as a `ChildJob`, a skipped compensation, and Django tasks.
That of 0.10.0 adds sagas with `compensate_after`, one of whose compensations is waiting.
That of 0.11.0 adds causes, derived keys, a backfill, a successor, a successful child saga and a `committed` job.
"""

import sys

import psycopg
import pytest

from supervisor import NewJob, enqueue_many, get_job
from supervisor.core.db.schema import roles
from supervisor.core.db.schema.migrate import known_version, migrate
from supervisor.core.db.schema.rights import SEQUENCES, TABLES
from supervisor.core.db.schema.script import script
from supervisor.core.runtime import exit_codes
from supervisor.errors import UniqueConflict
from tests.support import warm
from tests.support.database import EFFECTS
from tests.support.gates import bring_notes, look
from tests.support.jobs import end_sleep
from tests.support.servers import ROLE
from tests.support.service import ROOT, Service
from tests.upgrade import releases
from tests.upgrade.releases import LAST, SCHEMAS, restore

pytestmark = pytest.mark.pg("18")  # the server that wrote the dumps


JOBS = {
    "0.1.0": 180,
    "0.2.0": 190,
    "0.3.0": 210,
    "0.4.0": 257,
    "0.5.0": 289,
    "0.6.0": 315,
    "0.7.0": 326,
    "0.8.0": 561,
    "0.9.0": 569,
    "0.10.0": 572,
    "0.11.0": 584,
}
KEY = "A" * 43 + "="
HANDLERS = "tests.upgrade.stored_handlers"
COLUMNS = """
select c.oid::regclass::text, array_agg(quote_ident(a.attname))
  from pg_class c join pg_attribute a on a.attrelid = c.oid and a.attnum > 0 and not a.attisdropped
 where c.relnamespace = 'supervisor'::regnamespace and c.relkind in ('r', 'p', 'v') and c.relname <> 'migration'
 group by 1
"""
FORMS = "select oid::regprocedure::text from pg_proc where pronamespace = 'supervisor'::regnamespace"
HELD = """
select o.name, a.privilege_type, a.is_grantable
  from (select relname::text, relacl from pg_class
         where relnamespace = 'supervisor'::regnamespace and (not relispartition or relname ~ '_default$')
         union all
        select oid::regprocedure::text, coalesce(proacl, acldefault('f', proowner)) from pg_proc
         where pronamespace = 'supervisor'::regnamespace) as o (name, acl), aclexplode(o.acl) a
 where a.grantee::regrole::text = %s
"""
RIGHTS = """
select a.grantee::regrole::text, a.is_grantable from pg_proc p, aclexplode(p.proacl) a
 where p.pronamespace = 'supervisor'::regnamespace and p.proname = %s
"""


@pytest.fixture(params=SCHEMAS)
def release(request):
    return request.param


@pytest.fixture
def stored(blank_db, release):
    restore(blank_db, release)
    return blank_db


def content(db, columns):
    return {table: db.rows(f"select row({', '.join(names)})::text from {table} order by 1") for table, names in columns}


def held_by(db, role):
    """The rights of *role* in the schema, without those on the partitions of days. "-" is PUBLIC."""
    return set(db.rows(HELD, [role]))


def test_every_row_of_every_table_and_view_is_as_it_was(stored, release):
    columns = stored.rows(COLUMNS)
    before = content(stored, columns)
    assert (len(before["supervisor.jobs"]), len(before["supervisor.outbox"])) == (JOBS[release], 12)

    report = migrate(stored.conninfo)

    assert (report.before, report.after) == (SCHEMAS[release], known_version())
    if SCHEMAS[release] < SCHEMAS["0.11.0"]:  # the only row that a migration adds
        stored.execute("delete from supervisor.past_release where release = '0.10'")
    assert content(stored, columns) == before


@pytest.mark.slow
@pytest.mark.parametrize("function", ["enqueue", "set_queue"])
def test_a_function_that_gains_parameters_keeps_the_rights_that_were_set_by_hand(stored, function):
    """These run with their owner's rights, and PostgreSQL lets every role call a new function."""
    stored.execute(f"revoke all on function supervisor.{function} from public")
    stored.execute(f"grant execute on function supervisor.{function} to pg_monitor with grant option")

    migrate(stored.conninfo)

    assert set(stored.rows(RIGHTS, [function])) == {(ROLE, False), ("pg_monitor", True)}


def upgrade(db, release, as_script):
    if as_script:
        db.execute(script("supervisor", SCHEMAS[release]))
    migrate(db.conninfo)


@pytest.mark.slow
@pytest.mark.parametrize("as_script", [False, True])
def test_a_right_on_all_objects_of_a_kind_covers_new_ones(stored, release, as_script):
    stored.execute("grant select on all tables in schema supervisor to pg_monitor with grant option")
    stored.execute("grant usage on all sequences in schema supervisor to pg_monitor")
    stored.execute("grant execute on all functions in schema supervisor to pg_monitor")
    stored.execute("grant update on supervisor.job to pg_monitor")
    stored.execute("create table supervisor.own_notes (id serial)")

    upgrade(stored, release, as_script)

    assert held_by(stored, "pg_monitor") == {
        *((name, "SELECT", True) for name in TABLES),
        *((name, "USAGE", False) for name in SEQUENCES),
        *((form, "EXECUTE", False) for (form,) in stored.rows(FORMS)),
        ("job", "UPDATE", False),
    }


@pytest.mark.parametrize("as_script", [False, True])
@pytest.mark.parametrize(
    ("release", "purpose"),
    [*((release, "worker") for release in list(SCHEMAS)[2:]), (LAST, "operator"), (LAST, "reader")],
)
def test_a_custom_role_with_the_rights_of_a_group_has_exactly_those_after_the_upgrade(
    stored, release, purpose, as_script
):
    groups = roles.names(stored.name)
    stored.server.execute(" ".join(roles.creations(groups.values())))
    assert releases.of(release).command(stored, "migrate", "--roles", "--role-prefix", stored.name).returncode == 0
    for name, right, _ in held_by(stored, groups[purpose]):
        stored.execute(f"grant {right} on {'function ' if right == 'EXECUTE' else 'supervisor.'}{name} to pg_monitor")

    upgrade(stored, release, as_script)

    difference = held_by(stored, "pg_monitor") ^ held_by(stored, groups[purpose])
    assert {one for one in difference if one[1] != "MAINTAIN"} == set()


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.4.0"])
def test_any_other_role_gets_only_the_new_functions_that_its_own_ones_call(stored):
    stored.execute("revoke all on all functions in schema supervisor from public")
    for (form,) in stored.rows(f"{FORMS} and proname in ('start_afresh', 'cancel_job')"):
        stored.execute(f"grant execute on function {form} to pg_monitor")

    migrate(stored.conninfo)

    held = {name.split("(")[0].removeprefix("supervisor.") for name, _, _ in held_by(stored, "pg_monitor")}
    for_forms = {"note_submission", "submission", "lock_jobs", "job_progress"}
    assert held == {"cancel_job", "start_afresh", "lock_runs", *for_forms}, "cancel_job makes its calls as the owner"


@pytest.mark.slow
@pytest.mark.parametrize("as_script", [False, True])
def test_with_the_roles_public_gets_nothing_new_and_keeps_what_it_was_given(stored, release, as_script):
    stored.execute("update supervisor.migration set roles = 'never_made'")
    stored.execute("revoke all on all functions in schema supervisor from public")
    stored.execute("grant execute on function supervisor.enqueue to public; grant select on supervisor.job to public")

    upgrade(stored, release, as_script)

    assert {(name.split("(")[0], right) for name, right, _ in held_by(stored, "-")} == {
        ("supervisor.enqueue", "EXECUTE"),
        ("job", "SELECT"),
    }


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.1.0", "0.2.0", "0.3.0"])  # in later ones, the revoke would close `jobs_of` too
def test_a_login_that_may_only_read_the_view_still_finds_its_jobs(stored, release):
    stored.execute("revoke all on all functions in schema supervisor from public")
    stored.execute("grant usage on schema supervisor to pg_monitor; grant select on supervisor.jobs to pg_monitor")

    upgrade(stored, release, False)

    with psycopg.connect(stored.server.superuser_conninfo(stored.name, options="-crole=pg_monitor")) as conn:
        found = conn.execute("select id from supervisor.jobs_of(array(select id from supervisor.jobs)) order by id")
        assert found.fetchall() == stored.rows("select id from supervisor.jobs order by id")
        conn.execute("set role pg_read_all_data")
        assert get_job(conn, stored.value("select min(id) from supervisor.history")).status == "done"


@pytest.mark.slow
@pytest.mark.parametrize("as_script", [False, True])
def test_functions_that_were_all_closed_by_hand_stay_so(stored, release, as_script):
    """Else a login that may only read could call the new functions that run with their owner's rights."""
    stored.execute("revoke all on all functions in schema supervisor from public")

    upgrade(stored, release, as_script)

    assert held_by(stored, "-") == set()


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.5.0"])
def test_a_custom_producer_still_enqueues_many_jobs(stored):
    stored.execute("revoke all on all functions in schema supervisor from public")
    stored.execute("grant usage on schema supervisor to pg_monitor")
    stored.execute("grant execute on function supervisor.enqueue_many to pg_monitor")

    migrate(stored.conninfo)

    jobs = [NewJob("a", {"n": n}, unique_key="many:{n}", fair_key="f") for n in range(5001)]
    with psycopg.connect(stored.server.superuser_conninfo(stored.name, options="-crole=pg_monitor")) as conn:
        assert sum(one.created for one in enqueue_many(conn, jobs)) == len(jobs)
        with pytest.raises(UniqueConflict, match="many:0"):
            enqueue_many(conn, jobs[:1], on_conflict="raise")


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.5.0"])
@pytest.mark.parametrize(
    ("granted", "gained"),
    [
        (
            "select on supervisor.job, supervisor.step",
            {"paused_kinds", "repeated_steps", "pending_follow_up", "command_effects", "needed_by_cleanups"}
            | {"cause", "submission", "count_tagged_signals", "workflows_above", "job_progress"}
            | {"workflow_kinds", "workflow_summary", "job_with_key"},
        ),
        (
            "execute on function supervisor.matching",
            {"paused_kinds", "repeated_steps", "pending_follow_up", "command_effects", "needed_by_cleanups"}
            | {"count_tagged_signals", "workflows_above", "job_progress"},
        ),
        (
            "execute on function supervisor.delete_job",
            {"needed_by_cleanups", "note_submission", "submission", "count_tagged_signals", "remove_tagged_signals"}
            | {"workflows_above", "lock_jobs", "job_progress"},
        ),
        ("execute on function supervisor.pause_queue", {"note_submission", "submission"}),
        ("execute on function supervisor.celery_put", {"celery_swap", "celery_expire"}),
        ("execute on function supervisor.signal", {"add_signal", "signal", "note_sent"}),
        ("select on supervisor.signal", set()),
        ("execute on function supervisor.await_results", {"result_note"}),
        ("execute on function supervisor.job_to_correct", {"note_unset_fields"}),
    ],
)
def test_a_custom_role_gets_the_functions_that_its_clients_call(stored, granted, gained):
    stored.execute(f"grant {granted} to pg_monitor")
    before = held_by(stored, "pg_monitor")

    migrate(stored.conninfo)

    new = held_by(stored, "pg_monitor") - before
    assert {name.split("(")[0].removeprefix("supervisor.") for name, _, _ in new} == gained


@pytest.mark.slow
def test_functions_that_were_open_stay_so_beside_one_that_was_closed(stored):
    stored.execute("revoke all on function supervisor.enqueue from public")

    migrate(stored.conninfo)

    closed = {form for (form,) in stored.rows(FORMS)} - {form for form, _, _ in held_by(stored, "-")}
    assert {form.split("(")[0] for form in closed} == {"supervisor.enqueue"}


def test_the_functions_of_a_release_keep_their_results(stored):
    """The release goes on calling them during a deploy, and `migrate` would change a result without a word."""
    results = """
    select oid::regprocedure::text, pg_get_function_result(oid) from pg_proc
     where pronamespace = 'supervisor'::regnamespace and proname not in ('pass_gates', 'pass_notes')
    """  # these two have a column more, at their end
    before = dict(stored.rows(results))

    migrate(stored.conninfo)

    after = dict(stored.rows(results))
    assert len(before.keys() & after.keys()) > 30
    assert [form for form, result in before.items() if after.get(form, result) != result] == []


@pytest.mark.slow
def test_a_later_installation_of_the_functions_drops_none(stored):
    """A function that is dropped and made again loses the rights that were set by hand."""
    every_function = "select oid from pg_proc where pronamespace = 'supervisor'::regnamespace order by 1"
    migrate(stored.conninfo)
    before = stored.rows(every_function)
    stored.execute("update supervisor.migration set functions = 'of another release'")

    assert migrate(stored.conninfo).functions_installed

    assert stored.rows(every_function) == before


@pytest.mark.slow
def test_the_jobs_that_waited_run_and_the_paused_ones_stay(stored):
    migrate(stored.conninfo)
    # Jobs with a rate would take seconds each.
    due = stored.value(
        "select array_agg(id) from supervisor.jobs where status = 'queued' and queue <> 'q1' and rate_key is null"
        " and kind = 'rel.ok' and (unique_key is null or run_at <= now())"
    )
    assert len(due) > 120

    with Service(stored, handlers=HANDLERS, processes=1) as service:
        service.wait_ready()
        stored.wait_for("select count(*)::int from supervisor.history where id = any(%s)", len(due), 30, [due])
        assert service.stop() == exit_codes.OK

    paused = "select status, count(*)::int from supervisor.jobs where queue = 'q1' and finish_within is null group by 1"
    assert stored.rows(paused) == [("queued", 7)]


@pytest.mark.slow
def test_the_jobs_of_a_rate_key_go_on_when_the_last_start_is_long_enough_ago(stored):
    stored.execute("insert into supervisor.rate (key, started_at, until) values ('api', now(), now() + interval '1 h')")
    migrate(stored.conninfo)
    conn = stored.connect()
    first = stored.value("select min(job_id) from supervisor.gated where rate_key = 'api'")
    admitted = "select job_id from supervisor.gated where rate_key = 'api' and gate is null"
    stored.execute("update supervisor.rate set started_at = clock_timestamp()")
    look(conn)
    assert stored.rows(admitted) == []

    stored.execute("update supervisor.rate set started_at = started_at - interval '1 h'")
    bring_notes(stored)
    look(conn)

    assert stored.rows(admitted) == [(first,)]


@pytest.mark.parametrize("release", list(SCHEMAS)[1:])
def test_encrypted_jobs_go_on_in_the_middle_of_their_steps_and_no_step_runs_again(stored):
    migrate(stored.conninfo)
    stored.execute(EFFECTS)
    of_kind = "select array_agg(id order by id) from supervisor.jobs where kind = %s"
    orders, parts, mails = (stored.value(of_kind, [kind]) for kind in ("rel.order", "rel.part", "rel.mail"))
    signalled, gathering, sleeping, in_doubt = orders
    done = "select count(*)::int from supervisor.history where id = any(%s)"
    claims = "select claims from supervisor.job where id = %s"
    claims_before = stored.value(claims, [sleeping])
    service = Service(stored, handlers=HANDLERS, processes=1, payload_keys=KEY)
    for words in (
        ("signal", "approval:1", '"yes"'),
        ("queues", "resume", "parts"),
        ("jobs", "answer", str(in_doubt), "charge", "--value", "7"),
        ("needs", "open", "smtp"),
    ):
        env = service.env_of(*words)
        told = warm.run([sys.executable, "-m", "supervisor", *words], cwd=ROOT, env=env, text=True, timeout=60)
        assert told.returncode == 0, told.stderr

    with service:
        service.wait_ready()
        stored.wait_for(done, 6, 30, [[signalled, gathering, in_doubt, *mails]])
        assert stored.value(claims, [sleeping]) == claims_before, "it has not woken"
        end_sleep(stored, sleeping)
        stored.wait_for(done, 1, 30, [[sleeping]])
        assert service.stop() == exit_codes.OK

    assert stored.rows("select job_id, note from effects order by job_id") == [
        (signalled, "59.70 on 24.12.2026, signal: yes"),
        (gathering, "99.50 on 24.12.2026, jobs: [0, 1, 4]"),
        (sleeping, "139.30 on 24.12.2026, sleep: None"),
        (in_doubt, "179.10 on 24.12.2026, doubt: 7"),
        *((mail, f"Zoë {n}") for n, mail in enumerate(mails)),
        *((part, f"part {n}") for n, part in enumerate(parts)),
    ]
    assert stored.value(of_kind, ["rel.part"]) == parts, "they were not enqueued again"

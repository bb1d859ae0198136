"""Every statement and function costs on an aged database what it costs on a young one.

    young: measured, and functions keep their plans --age--> measured --analyze--> measured

That is done without statistics and with those of nearly empty tables, each under custom and generic plans. The costs
are the server's counts, not times. A statement that names nothing of the schema reads only catalogs, and needs no case.
"""

import ast
import functools
import re
from contextlib import ExitStack
from pathlib import Path
from string import Template

import psycopg
import pytest

import supervisor
from bench.tools.ageing import Size, age
from supervisor.core.db.schema import inline_blocks
from supervisor.core.db.schema.rights import TABLES
from supervisor.core.db.statements import LOOKUPS, raw_signatures_by_function, scripts, signature, texts
from tests.conftest import VERSION
from tests.db.budgets.cases import CASES, DEFAULTS, OF_APPLICATIONS, ROWS, UNMEASURED, UNTIL_ANALYZED, each
from tests.db.budgets.cast import SIZE, cast
from tests.db.budgets.meter import Meter, read_so_far
from tests.support.database import Database

pytestmark = pytest.mark.timeout(400)

KNOWN = {name for names in UNMEASURED.values() for name in names.split()}
PLANS = ("custom", "generic")


def budget(young):
    """Indexes get deeper, and halving reads some days. Reading a table or every day of SIZE costs more than this."""
    return {
        "rows": young.rows + SIZE.keys // 2,
        "buffers": 3 * young.buffers + 150,
        "days": young.days + SIZE.days // 4,
        "locks": young.locks + SIZE.days // 2,
    }


def without_autovacuum(db):
    tables = "select oid::regclass::text from pg_class where oid >= 16384 and relkind = 'r'"
    db.execute(";".join(f"alter table {table} set (autovacuum_enabled = off)" for (table,) in db.rows(tables)))


def measure(meter):
    costs, errors = [], []
    for case in CASES:
        try:
            costs.append(meter.cost(case))
        except (psycopg.Error, KeyError) as error:
            errors.append(f"{case}: {error!r}")
    if errors:
        pytest.fail("\n".join(["cases.py does not fit these statements:", *errors]), pytrace=False)
    return costs


@pytest.fixture(scope="module")
def measured(servers):
    """The costs of all cases as (young, aged) by (statistics, plans), and the functions that they have called."""
    found, called = {}, set()
    for statistics in ("no", "young"):
        with ExitStack() as stack:
            db = Database.create(servers.get(VERSION))
            stack.callback(db.drop)
            without_autovacuum(db)
            db.execute("select supervisor.tidy_outbox('1 day', '1 day', '1 day', 1, true)")  # makes its partitions
            ids = cast(db)
            if statistics == "young":
                db.execute("vacuum analyze")
            meters = {plans: Meter(db, ids, DEFAULTS, plans) for plans in PLANS}
            for meter in meters.values():
                stack.callback(meter.conn.close)
            young = {plans: measure(meters[plans]) for plans in reversed(PLANS)}
            age(db.connect(), SIZE)
            ids["old"] = SIZE.done // 2 + 1
            found |= {(statistics, plans): (young[plans], measure(meters[plans])) for plans in PLANS}
            if statistics == "young":
                db.execute("vacuum analyze")
                found |= {("true", plans): (young[plans], measure(meters[plans])) for plans in PLANS}
            called.update(*(meter.called for meter in meters.values()))
    return found, called


def test_no_cost_grows_with_the_stored_data(measured):
    over = {}
    for (statistics, plans), costs in measured[0].items():
        for case, young, aged in zip(CASES, *costs, strict=True):
            free = ROWS.split() if UNTIL_ANALYZED in case.grows and statistics != "true" else case.grows
            grown = [
                f"{name} {getattr(young, name)} -> {getattr(aged, name)}"
                for name, most in budget(young).items()
                if getattr(aged, name) > most and name not in free
            ]
            if grown:
                line = f"    {statistics} statistics, {plans} plans: {', '.join(grown)}; most of {aged.most_read}"
                over.setdefault(str(case), []).append(line)
    if over:
        pytest.fail("\n".join(line for case, lines in over.items() for line in (case, *lines)), pytrace=False)


def test_a_statement_that_reads_everything_is_over_each_budget(measured):
    place = [case.texts for case in CASES].index(("key_usage",))
    for young, aged in measured[0].values():
        assert all(getattr(aged[place], name) > most for name, most in budget(young[place]).items())


def test_a_search_for_leases_reads_no_waiting_job_of_many_lanes(db):
    size = Size(days=1, done=1, dead=1, waiting=20_000, keys=1, queues=401, schedules=1)
    ids = cast(db)
    age(db.connect(), size)
    db.execute("update supervisor.session set closed_at = now(), closed_as = 'ended'; analyze")
    queues = [f"aged-{n}" for n in range(size.queues)]
    lanes = {"queues": queues} | {
        name: [value] * size.queues for name, value in (("priorities", 0), ("mark_at", "epoch"), ("mark_id", 0))
    }
    meter = Meter(db, ids, DEFAULTS | lanes | {"limit": 40, "most": 40, "reach": 40}, "custom")
    with meter.conn:
        rows = {str(case): meter.cost(case).rows for case in each("leased_of sweep_ended doctor_leases")}
    assert max(rows.values()) < size.waiting / 10, rows


@functools.cache
def sent_statements():
    """The written statements, and the call of each SQL function that the package passes by name, as in `rows(...)`."""
    names = set()
    for file in Path(supervisor.__file__).parent.rglob("*.py"):
        for call in ast.walk(ast.parse(file.read_bytes())):
            if isinstance(call, ast.Call):
                names.update(one.value for one in call.args[1:] if isinstance(one, ast.Constant))
    written = {name: inline_blocks.expand(text, LOOKUPS) for name, text in texts().items()}
    return {name: signature(name).statement() for name in names & raw_signatures_by_function().keys()} | written


def test_every_statement_has_a_case():
    sent = {text for case in CASES for text in case.texts}
    unknown = {name for name, text in sent_statements().items() if "{schema}" in text} - sent - KNOWN
    assert not unknown, f"add to tests/db/budgets/cases.py: {' '.join(sorted(unknown))}"


def test_every_function_that_names_a_table_is_reached(measured):
    named, inlined = {}, set()
    for file, text in scripts("schema/functions"):
        for name, head, body in re.findall(r"(?s)or replace function \{schema\}\.(\w+)(.*?)\$fn\$(.*?)\$fn\$", text):
            if not file.endswith("previous"):  # only earlier releases call those
                named.setdefault(name, set()).update(re.findall(r"\{schema\}\.(\w+)", body))
                inlined.update([name] if "language sql" in head else [])
    # The server does not count a function that it has inlined.
    callers = [named.get(name, ()) for name in measured[1]] + [
        re.findall(r"\}\.(\w+)", one) for one in sent_statements().values()
    ]
    reached = measured[1] | inlined & set().union(*callers)
    unknown = {name for name, names in named.items() if names & TABLES.keys()} - reached - KNOWN
    assert not unknown, f"let a case of tests/db/budgets/cases.py call: {' '.join(sorted(unknown))}"
    assert named.keys() | texts().keys() >= KNOWN


@pytest.mark.pg("15", "18")
def test_an_import_into_a_short_queue_reads_no_more_at_its_end(db):
    """Autovacuum cannot see an open transaction, so the plans for nearly empty tables stay for all of it."""
    without_autovacuum(db)
    conn, count, grown = db.connect(), 30, []
    conn.execute("set search_path = supervisor")
    conn.execute("select enqueue('k')")
    written = ""
    for text in OF_APPLICATIONS:
        conn.execute(f"vacuum analyze {written}")
        call = Template(text).substitute(running=1).replace("select", "perform", 1)
        with conn.transaction(force_rollback=True):
            rows = []
            for _ in range(2):
                before = read_so_far(conn)
                conn.execute(f"do $$ begin for i in 1 .. {count} loop {call}; end loop; end $$")
                read = read_so_far(conn, before)
                rows.append(sum(counts[0] for counts in read.values()) // count)
        written = ", ".join(read.keys() & TABLES.keys())
        if rows[1] > rows[0] + count // 3:
            grown.append(f"{text}: {rows[0]} and then {rows[1]} rows a call; most of {max(read, key=read.get)}")
    if grown:
        pytest.fail("\n".join(grown), pytrace=False)

"""`supervisor check` says what a real deploy then does, and changes nothing."""

import json
import select
import socket
import subprocess
import sys
from collections import defaultdict

import pytest
from cryptography.fernet import Fernet
from psycopg.conninfo import conninfo_to_dict

from supervisor import cancel_jobs, enqueue, signal
from supervisor.core.runtime import encryption, exit_codes
from supervisor.schedules import add_schedule
from tests.e2e.checksums import checksums
from tests.e2e.releases import EDITS, EFFECTS, source
from tests.support import without_linux
from tests.support.checked_application import (
    shop,  # noqa: F401
)
from tests.support.cli import cli  # noqa: F401
from tests.support.service import ROOT, Service
from tests.support.waiting import wait_until

# ruff: noqa: F811 - the fixture


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_the_check_of_breaking_and_harmless_edits_equals_the_deploy(db, shop):
    assert [edit.check is None for edit in EDITS.values()] == [False] * 23 + [True] * 20
    conn = db.connect()
    jobs = {enqueue(conn, kind, {"order": n, "note": "x"}).id: (kind, n) for kind in EDITS for n in (1, 2)}
    shop.write(source(edited=False))
    shop.until_all_wait(len(jobs))
    assert shop.check(code=0).out == "86 jobs (86 with steps) and 0 schedules checked: all are compatible\n"

    shop.write(source(edited=True))
    before = checksums(db), shop.effects.read_text()
    findings = shop.found()["findings"]
    assert (checksums(db), shop.effects.read_text()) == before
    bad = {job: one["check"] for one in findings if one["level"] != "note" for job in one["examples"]}
    meant = {job: EDITS[kind].check for job, (kind, n) in jobs.items() if EDITS[kind].only in (None, n)}
    assert {jobs[job]: check for job, check in bad.items()} == {jobs[job]: one for job, one in meant.items() if one}
    assert [one for one in findings if one["level"] == "note"] == []

    [(deployed_at,)] = db.rows("select clock_timestamp()")
    shop.deploy()
    signal(conn, "go")
    undecided = (
        "select count(*) from supervisor.jobs j where status in ('queued', 'running') and last_error is null"
        " and not exists (select from supervisor.step s where s.job_id = j.id and s.began_at > %s and s.signal <> 'go')"
    )
    wait_until(lambda: db.value(undecided, [deployed_at]) == 0, 90, "each job has ended, failed or waits anew")
    effects = defaultdict(list)
    for job, what in map(json.loads, shop.effects.read_text().splitlines()):
        effects[job].append(what)
    done = {row[0] for row in db.rows("select id from supervisor.history")}
    right = {job for job, (kind, _) in jobs.items() if job in done and sorted(effects[job]) == EFFECTS[EDITS[kind].of]}
    assert {jobs[job] for job in jobs.keys() - right} == {jobs[job] for job in bad}


@pytest.mark.slow
def test_counts_examples_remedies_filters_and_schedules(db, shop):
    conn = db.connect()
    shop.write("from supervisor import handler\n@handler('mail')\ndef mail(to: str): ...")
    ids = [enqueue(conn, "mail", {"user": n}, queue="mail").id for n in range(7)]
    enqueue(conn, "mail", {"to": "ann"})
    enqueue(conn, "of another service")
    add_schedule(conn, "digest:7", "mail", {"to": 7}, cron="0 3 * * *")
    add_schedule(conn, "digest:8", "mail", {"to": "bo"}, cron="0 3 * * *")
    said = " ".join(shop.check().out.split())
    assert "problem 7 jobs of 'mail' would fail payload validation: to (missing), user (extra_forbidden)" in said
    assert f"e.g. {', '.join(map(str, ids[:5]))} do give new parameters a default" in said
    assert "1 schedule of 'mail' would fail payload validation: to (string_type): to must be a string" in said
    assert "to must be a string e.g. digest:7 do make the parameter's type accept the stored values" in said
    assert said.endswith("9 jobs (0 with steps) and 2 schedules checked")
    rest = shop.found("--queue", "default", "--ignore-kind", "of another service", "--fail-on", "never", code=0)
    assert (rest["jobs"], [one["of"] for one in rest["findings"]]) == (1, ["schedules"])
    cancel_jobs(conn, ids)
    assert shop.found("--queue", "mail", code=0)["jobs"] == 0
    assert shop.found("--queue", "mail", "--dead")["jobs"] == 7


WAITS = """
import os, socket, time
from supervisor import Job, handler, on_error

@on_error
def tell(job: Job, error: BaseException):
    os._exit(5)

@handler("waits")
def waits(job: Job):
    job.step("first", int)
    BETWEEN
    job.wait_for("go")
"""


@pytest.mark.slow
def test_an_uncheckable_job_never_passes_and_has_no_effect(db, shop, tmp_path):
    enqueue(db.connect(), "waits")
    shop.write(WAITS.replace("BETWEEN", "pass"))
    shop.until_all_wait(1)

    def found(between, *words, **options):
        shop.write(WAITS.replace("BETWEEN", between))
        [one] = shop.found(*words, **options)["findings"]
        return one["check"], one["detail"]

    with socket.create_server(("127.0.0.1", 0)) as provider:
        provider.setblocking(False)
        assert found(f"socket.create_connection({provider.getsockname()})", code=exit_codes.WARNINGS)[0] == "unknown"
        with pytest.raises(BlockingIOError):
            provider.accept()
    assert found(f"open('{tmp_path}/written', 'w')", code=exit_codes.WARNINGS)[0] == "unknown"
    assert not (tmp_path / "written").exists()
    assert found("os._exit(9)") == ("unchecked", "the check's process exited with code 9")
    assert found("time.sleep(600)", "--time-limit", "1") == ("unchecked", "the check timed out")
    shop.write("import no_such_module")
    assert "no_such_module" in shop.check(code=exit_codes.CONFIG).err


CONNECTS = """
import concurrent.futures as futures, multiprocessing, os, socket, psycopg
from supervisor import Job, handler

def call():
    socket.create_connection(TCP).sendall(b"effect")

if CHECKED:
    processes = futures.ProcessPoolExecutor(1, multiprocessing.get_context("fork"))
    threads = futures.ThreadPoolExecutor(1)
    processes.submit(int).result(), threads.submit(int).result()
    stream, datagrams = socket.create_connection(TCP), socket.socket(type=socket.SOCK_DGRAM)
    conn = psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"])

@handler("waits")
def waits(job: Job, call_with: str):
    job.step("first", int)
    if CHECKED:
        eval(call_with)
    job.wait_for("go")
"""


@pytest.mark.slow
def test_an_import_that_needs_the_network_has_it_but_no_replay_can_use_what_it_has_left(db, shop):
    calls = ["stream.send(b'effect')", "datagrams.sendto(b'effect', UDP)", "conn.execute('select 1')"]
    calls += ["threads.submit(call).result()", "processes.submit(call).result()"]
    *blocked, _ = [enqueue(db.connect(), "waits", {"call_with": one}).id for one in (*calls, "None")]
    shop.write("CHECKED = False" + CONNECTS)
    shop.until_all_wait(len(calls) + 1)
    with socket.create_server(("127.0.0.1", 0)) as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.bind(("127.0.0.1", 0))
        shop.write(f"CHECKED, TCP, UDP = True, {tcp.getsockname()}, {udp.getsockname()}" + CONNECTS)
        findings = shop.found("--import-network", code=exit_codes.WARNINGS)["findings"]
        assert {job: one["check"] for one in findings for job in one["examples"]} == dict.fromkeys(blocked, "unknown")
        with tcp.accept()[0] as of_import:
            assert of_import.recv(10) == b""
        assert select.select([tcp, udp], [], [], 0)[0] == []


WRITES = """
import contextlib, os, celery, psycopg
from django.db import connection

app = celery.Celery("shop")
app.conf.update(broker_transport="supervisor.celery:Transport")
with contextlib.suppress(Exception):
    psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"], autocommit=True).execute("insert into imports values (1)")
with contextlib.suppress(Exception):
    connection.cursor().execute("insert into imports values (2)")
"""


@pytest.mark.slow
def test_an_import_that_works_without_the_network_changes_nothing(db, shop, cli, tmp_path):
    db.execute("create table imports (n int); grant all on imports to public")
    options = conninfo_to_dict(db.conninfo)
    default = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
    (tmp_path / "config.py").write_text(f"SECRET_KEY = 'x'\nDATABASES = {{'default': {default}}}")
    (tmp_path / "reads.py").write_text("from django.db import connection\nconnection.cursor().execute('select 1')")
    shop.write(WRITES)
    ran = cli("check", "--celery", "shop:app", "--handlers", "reads", DJANGO_SETTINGS_MODULE="config", **shop.env)
    assert (ran.code, db.rows("table imports"), "network" in ran.err) == (0, [], False), ran


NEEDS_NETWORK = """
import os, time, psycopg
while True:
    try:
        psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"]).close()
        break
    except psycopg.OperationalError:
        """


@pytest.mark.slow
@pytest.mark.parametrize("reaction", ["raise", "os._exit(1)", pytest.param("time.sleep(1)", marks=pytest.mark.slow)])
def test_an_import_that_fails_without_the_network_is_repeated_with_a_notice(db, shop, reaction):
    shop.write(NEEDS_NETWORK + reaction)
    words = [sys.executable, "-m", "supervisor", "check", "--import-network", "--time-limit", "100"]
    env = Service(db, handlers="shop", env=shop.env).env_of("check")
    ran = subprocess.run(words, cwd=ROOT, env=env, capture_output=True, text=True)
    assert (ran.returncode, ran.stderr.count("a writable database")) == (0, 1), ran


@pytest.mark.slow
def test_without_linux_jobs_without_steps_are_checked(db, shop):
    enqueue(db.connect(), "waits")
    shop.write(WAITS.replace("BETWEEN", "pass"))
    words = [*without_linux.launcher(), sys.executable, "-m", "supervisor", "check", "--import-network"]
    env = Service(db, handlers="shop", env=shop.env).env_of("check")
    assert subprocess.run(words, cwd=ROOT, env=env).returncode == 0


@pytest.mark.slow
def test_encrypted_jobs_are_checked_with_the_keys(db, shop):
    key = Fernet.generate_key().decode()
    edits = {"value_retyped": EDITS["value_retyped"], "unchanged": EDITS["unchanged"]}
    encryption.use(key)
    try:
        for kind in edits:
            enqueue(db.connect(), kind, {"order": 1})
    finally:
        encryption.use(None)
    shop.write(source(edited=False, edits=edits))
    plain, shop.env = shop.env, {**shop.env, "SUPERVISOR_PAYLOAD_KEYS": key}
    shop.until_all_wait(2)
    shop.write(source(edited=True, edits=edits))
    assert [(one["kind"], one["check"]) for one in shop.found()["findings"]] == [("value_retyped", "step")]
    shop.env = plain
    assert [one["check"] for one in shop.found()["findings"]] == ["key", "key"]


@pytest.mark.slow
def test_a_replay_is_not_bound_by_the_timeout_of_its_handler(db, shop):
    enqueue(db.connect(), "waits")
    shop.write(WAITS.replace("BETWEEN", "pass"))
    shop.until_all_wait(1)
    slow = WAITS.replace("BETWEEN", "time.sleep(0.02); job.raise_if_cancelled()")
    shop.write(slow.replace('@handler("waits")', '@handler("waits", timeout=0.01)'))
    assert shop.found(code=0)["findings"] == []


def test_a_renamed_step_of_a_job_with_a_failure_handler_is_noted(db, shop):
    def release(step):
        head = "from supervisor import Ended\n@handler('undo')\ndef undo(ended: Ended): ...\n@handler("
        text = WAITS.replace('@handler("waits")', f"{head}'waits', when_dead=undo)")
        shop.write(text.replace('"first", int', step).replace("BETWEEN", "pass"))

    enqueue(db.connect(), "waits")
    release("'first', int")
    shop.until_all_wait(1)
    release("'one', int, formerly='first'")
    assert [(one["check"], one["detail"]) for one in shop.found(code=0)["findings"]] == [("former", "'first'")]


UNFINISHED = """
import asyncio
from supervisor import Job, handler

async def charge():
    await asyncio.sleep(600)

@handler("fails", backoff=lambda _: 3600)
async def fails(job: Job):
    await job.step("NAME", charge, timeout=0.05)

@handler("pauses")
async def pauses(job: Job):
    await job.step("NAME", charge, timeout=0.05, attempts=2, backoff=lambda _: 3600)

@handler("gives up", backoff=lambda _: 3600)
async def gives_up(job: Job):
    await job.step("first", int)
    await job.step("NAME", charge, timeout=0.5)
"""


@pytest.mark.slow
def test_a_renamed_step_that_may_have_had_its_effect_is_a_problem(db, shop):
    kinds = ["fails", "gives up", "pauses"]
    for kind in kinds:
        enqueue(db.connect(), kind)
    shop.write(UNFINISHED.replace("NAME", "charge"))
    running = shop.deploy()
    db.wait_for("select count(*) from supervisor.job where run_at > now() + interval '10 minutes'", 3, 60)
    running.stop()
    assert shop.found(code=0)["findings"] == []
    shop.write(UNFINISHED.replace('"NAME", charge', '"pay", charge, formerly="charge"'))
    assert shop.found(code=0)["findings"] == []
    shop.write(UNFINISHED.replace("NAME", "pay"))
    assert [(one["kind"], one["check"]) for one in shop.found()["findings"]] == [(kind, "step") for kind in kinds]


HALVES = """
from supervisor import Job, handler

def later(job):
    job.step("bye", int, formerly=["mail"])

@handler("first")
def first(job: Job):
    job.step("hello", int, formerly="mail")
    job.step("mail", int, formerly="post")

@handler("second")
def second(job: Job):
    job.step("mail", int, formerly="bye")
    later(job)

@handler("half")
def half(job: Job):
    job.step("mail", int)
    later(job)

@handler("both")
def both(job: Job):
    job.step("bye", int, formerly="mail")
    later(job)
"""


@pytest.mark.slow
def test_a_name_that_an_unrelated_step_has_had_is_warned_of(db, shop):
    for kind in ("first", "second", "half", "both"):
        enqueue(db.connect(), kind)
    shop.write(HALVES)
    assert [(one["kind"], one["detail"]) for one in shop.found(code=exit_codes.WARNINGS)["findings"]] == [
        ("first", "'hello' and 'mail' are both stored as 'mail'"),
        ("second", "'bye' and 'mail' are both stored as 'mail'"),
    ]


@pytest.mark.slow
def test_one_of_two_steps_with_a_computed_name_is_renamed_as_the_check_says(db, shop):
    twice = WAITS.replace('"first"', '"mail".upper()').replace("BETWEEN", "pass") + '    job.step("MAIL", int)'
    job_id = enqueue(db.connect(), "waits").id
    shop.write(twice)
    shop.until_all_wait(1)
    shop.write(twice.replace('"mail".upper(), int', '"hello", int, formerly="mail".upper()'))
    assert shop.found(code=0)["findings"] == []
    shop.deploy()
    signal(db.connect(), "go")
    db.wait_for(f"select status from supervisor.jobs where id = {job_id}", "done", 30)


@pytest.mark.slow
def test_the_check_gives_a_remedy_on_a_machine_that_cannot_block_system_calls(db, shop, tmp_path):
    enqueue(db.connect(), "waits")
    shop.write(WAITS.replace("BETWEEN", "pass"))
    shop.until_all_wait(1)
    (tmp_path / "sitecustomize.py").write_text("import platform\nplatform.machine = lambda: 'riscv64'")
    said = " ".join(shop.check(code=1).err.split())
    assert ("Run the check on Linux" in said, "--canary" in said) == (True, False)


@pytest.mark.slow
def test_a_failure_handler_that_has_undone_a_step_passes(db, shop):
    undo = """from supervisor import Ended
@handler("undo")
def undo(job: Job, ended: Ended):
    job.undo(ended.steps[0], int)
    job.wait_for("go")
@handler("waits", when_dead=undo)"""
    shop.write(WAITS.replace('@handler("waits")', undo).replace("BETWEEN", "pass"))
    job_id = enqueue(db.connect(), "waits").id
    shop.until_all_wait(1)
    cancel_jobs(db.connect(), job_id)
    shop.until_all_wait(1)
    assert shop.found(code=0) == {"jobs": 1, "replayed": 1, "schedules": 0, "findings": []}


@pytest.mark.slow
def test_a_database_without_a_queue_passes_only_if_asked_for(db, shop):
    db.execute("drop schema supervisor cascade")
    shop.write("")
    assert "migrate" in shop.check(code=exit_codes.CONFIG).err
    assert shop.found("--if-migrated", code=0)["jobs"] == 0


@pytest.mark.slow
def test_the_check_names_the_line_of_a_handler_that_waits_in_a_task_of_its_own(shop):
    shop.write(
        "import asyncio\nfrom supervisor import Job, handler\n"
        "@handler('tasks')\nasync def tasks(job: Job): await asyncio.gather(job.wait_for('go'))\n"
        "@handler('spawns')\nasync def spawns(job: Job): await job.spawn('one', job.wait_for, 'go')\n"
    )
    [found] = shop.found()["findings"]
    assert found["kind"] == "tasks"
    assert "shop.py:4: gather" in found["detail"]


@pytest.mark.slow
def test_the_check_explains_a_renamed_step_and_a_lambda_in_a_workflow(db, shop):
    source = (
        "from supervisor import Job, workflow\n"
        "async def charge(): ...\n"
        "@workflow('order')\nasync def order(job: Job):\n"
        "    await job.step('charge', charge)\n    await job.wait_for('go')\n"
    )
    shop.write(source)
    enqueue(db.connect(), "order")
    shop.until_all_wait(1)
    shop.write(source.replace("'charge'", "'pay'") + "    await job.step('mail', lambda: 1)\n")
    found = {one["check"]: one for one in shop.found()["findings"]}
    assert found["step"]["detail"].endswith("get the time and random values from `job`"), found
    assert "add formerly=" in found["step"]["remedy"]
    assert "a step of a workflow cannot be a lambda" in found["unsupported"]["detail"]


def test_a_result_that_no_longer_fits_is_not_called_a_renamed_step(db, shop):
    source = (
        "from supervisor import Job, workflow\n"
        "async def charge() -> str: return 'receipt'\n"
        "@workflow('order')\nasync def order(job: Job):\n"
        "    await job.step('charge', charge)\n    await job.wait_for('go')\n"
    )
    shop.write(source)
    enqueue(db.connect(), "order")
    shop.until_all_wait(1)
    shop.write(source.replace("-> str", "-> int"))
    [found] = shop.found()["findings"]
    assert (found["check"], found["remedy"].startswith("make the return annotation accept")) == ("step", True), found


@pytest.mark.parametrize(
    ("words", "writes"), [([], False), (["--import-network"], True), (["--no-import-network"], False)]
)
def test_an_import_may_write_only_if_the_network_is_allowed(db, shop, cli, words, writes):
    db.execute("create table imports (n int)")
    shop.write(
        f"import psycopg\nwith psycopg.connect({db.conninfo!r}) as c: c.execute('insert into imports values (1)')"
    )

    ran = cli("check", "--handlers", "shop", *words, **shop.env)

    assert (ran.code == 0, bool(db.rows("table imports"))) == (writes, writes), ran
    assert ("add --import-network" in ran.err) is not writes

"""Every code block of the manual is run, or says that it is a fragment. CONTRIBUTING.md has the convention."""

import os
import re
import shlex
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import psycopg
import pytest

from manual.pages import DOCS, ROOT, Block, address, blocks, prose, written
from supervisor.core.db.schema.rights import PURPOSES
from tests.support import block_checks, jobs, warm
from tests.support.database import Database
from tests.support.waiting import wait_until

RUN_HERE = ("python", "sql", "sh")
OUTPUT = ("text", "console")
FOLLOWED = "tutorial.md"  # tests/support/tutorial.py does what each of its blocks says
WALKTHROUGHS = ("examples/saga/README.md", "examples/documents/README.md")
PAGES = {address(page): page for page in written()} | {page: DOCS / page for page in WALKTHROUGHS}


def unmarked(page: str) -> list[Block]:
    found = [] if page == FOLLOWED else blocks(PAGES[page])
    return [block for block in found if not (block.is_fragment or block.test or block.language in OUTPUT)]


class Stage(NamedTuple):
    """What the examples of a page take for granted.

    Attributes:
        python, afterwards: Run before and after its blocks of Python.
        sql: Runs before all of its blocks.
        jobs: Adds jobs, and returns what must replace words of the page, such as the id of a failure.
        settings: Variables of the environment.
        exit_codes: Those with which a command has done its work.
        roles: The roles that its blocks create. They need a superuser, and are dropped afterwards.
    """

    python: str = ""
    sql: str = ""
    afterwards: str = ""
    jobs: Callable[[Database], dict[str, str]] = lambda db: {}
    settings: Mapping[str, str] = {}
    exit_codes: tuple[int, ...] = (0,)
    roles: tuple[str, ...] = ()


def job_41(db: Database) -> dict[str, str]:
    db.execute("alter table supervisor.job alter id restart 41")
    for tags in (["customer:7"], None):
        db.execute("""select supervisor.enqueue('email.welcome', '{"user_id": 7}', tags => %s)""", [tags])
    return {}


def a_failure(db: Database) -> dict[str, str]:
    db.execute("alter table supervisor.job alter id restart 41")
    for _ in range(2):  # the page retries job 41 by its id, and the other job by its failure
        jobs.dead(db, "email.welcome", '{"user_id": 7}')
    return {"3a3b0ba566eb": db.value("select distinct failure::text from supervisor.failed_job")}


SEND_WELCOME = """
from supervisor import handler

@handler("email.welcome")
def send_welcome(user_id: int) -> None: ...
"""
A_POOL_AND_A_WORKER = """
import threading, time, psycopg, psycopg_pool
from supervisor.testing import drain

def work():
    with psycopg.connect(url) as own:
        while not any(ran.kind == "sum" for ran in drain(own)):
            own.commit()
            time.sleep(0.05)

pool = psycopg_pool.AsyncConnectionPool(url, open=False)
await pool.open()
threading.Thread(target=work, daemon=True).start()
"""
TOKEN = "the-token-of-the-test-of-the-manual"
BEARER = {"Authorization": f"Bearer {TOKEN}"}
WITH_A_CLIENT = "from fastapi.testclient import TestClient\nwith TestClient(app) as client: "
A_DOCUMENT = """
from dataclasses import make_dataclass
from supervisor import Batch, handler

Document = make_dataclass("Document", [("id", int), ("text", str)])
"""
A_MODEL = """
from unittest.mock import AsyncMock

client = AsyncMock()
client.summarize.return_value.usage.total_tokens = 1200
"""
STAGES = {
    "batches.md": Stage(A_DOCUMENT),
    "reference/commands.md": Stage(jobs=job_41),
    "cron.md": Stage(sql="select supervisor.add_schedule('report.daily', 'report.daily', '0 3 * * *')"),
    "dashboard.md": Stage(
        settings={"SUPERVISOR_DASHBOARD_TOKEN": TOKEN},
        afterwards=f"{WITH_A_CLIENT}assert client.get('/ops/jobs/jobs.json', headers={BEARER}).status_code == 200",
    ),
    "troubleshooting.md": Stage(jobs=a_failure),
    "reference/doctor.md": Stage(exit_codes=(0, 3)),  # it warns, because the servers of the tests have fsync off
    "workflows.md": Stage(sql="create table orders (id int, approved_by text)"),
    "enqueue.md": Stage(SEND_WELCOME, "create table customer (id int)"),
    "fastapi.md": Stage(afterwards=WITH_A_CLIENT + "pass"),
    "reference/handlers.md": Stage(A_DOCUMENT, "create table document (id int, text text)"),
    "handlers.md": Stage(
        A_POOL_AND_A_WORKER + "from unittest.mock import Mock\npayments = Mock()", "create table report (id int)"
    ),
    "outbox.md": Stage(sql="create table orders (id int, total int)"),
    "reference/queues.md": Stage(A_MODEL),
    "retries.md": Stage("from unittest.mock import AsyncMock, Mock\nbilling, videos = AsyncMock(), Mock()"),
    "roles.md": Stage(jobs=job_41, roles=("shop_web", "shop_jobs", *(f"supervisor_{purpose}" for purpose in PURPOSES))),
}


class Desk:
    """A folder with a module of handlers, and the database *db*: where a reader tries the examples of one page."""

    def __init__(self, stage: Stage, db: Database, place: Path) -> None:
        self._stage, self._db, self._place = stage, db, place
        if stage.sql:
            db.execute(stage.sql)
        self._replaced = stage.jobs(db)
        self._url = db.server.superuser_conninfo(db.name) if stage.roles else db.conninfo
        self._env = {name: value for name, value in os.environ.items() if not name.startswith("SUPERVISOR_")} | {
            "PYTHONPATH": str(ROOT),
            "SUPERVISOR_DATABASE_URL": self._url,
            "SUPERVISOR_HEALTH_PORT": "off",
            "SUPERVISOR_PROCESSES": "1",
            "SUPERVISOR_RUN_DIR": str(place / "run"),
            **stage.settings,
        }
        for module in ("handlers", "jobs", "shop"):  # the names that pages give to it
            (place / f"{module}.py").write_text(SEND_WELCOME)

    def python(self, found: list[Block]) -> None:
        programs = {f"line_{block.line}.py": block.code for block in found}
        files = {"before.py": self._stage.python, **programs, "after.py": self._stage.afterwards}
        for name, code in files.items():
            (self._place / name).write_text(code)
        self._run("tests.support.block_runner", *files)

    def sql(self, code: str) -> None:
        with psycopg.connect(self._url, autocommit=True) as conn:
            for statement in re.findall(r"(?s).+?;", code):
                conn.execute(statement.encode())

    def shell(self, code: str) -> None:
        with ExitStack() as stack:
            if code.startswith("supervisor slots"):  # it speaks to a running supervisor
                stack.enter_context(self._supervisor("run"))
            for line in code.splitlines():
                program, *words = (self._replaced.get(word, word) for word in shlex.split(line, comments=True))
                assert program == "supervisor", f"the block with {line!r} must name its test, or say `fragment`"
                if words[0] == "run":
                    stack.enter_context(self._supervisor(*words))
                else:
                    self._run("supervisor", *words)

    def _run(self, module: str, *words: str) -> None:
        command = [sys.executable, "-m", module, *words]
        done = warm.run(command, cwd=self._place, env=self._env, text=True, timeout=60)
        if done.returncode and re.search(r"--yes|\[y/N\]", done.stderr):  # a reader is asked, and agrees
            done = warm.run([*command, "--yes"], cwd=self._place, env=self._env, text=True, timeout=60)
        assert done.returncode in self._stage.exit_codes, f"{words}\n{done.stdout}{done.stderr}"

    @contextmanager
    def _supervisor(self, *words: str) -> Iterator[None]:
        """A supervisor that has run a job, and that stops cleanly at the end."""
        [job] = jobs.enqueue(self._db, "email.welcome", {"user_id": 7})
        running = warm.Popen([sys.executable, "-m", "supervisor", *words], cwd=self._place, env=self._env)
        try:
            wait_until(lambda: jobs.job(self._db, job)["status"] == "done", 60, f"supervisor {words} runs a job")
            yield
        finally:
            running.terminate()
            code = running.wait(60)
        assert code == 0


@pytest.mark.parametrize("page", [page for page in PAGES if unmarked(page)])
def test_the_blocks_that_name_no_test_run(page: str, db: Database, tmp_path: Path) -> None:
    """They run on a migrated database: first those of Python, then the others in their order."""
    stage, found = STAGES.get(page, Stage()), unmarked(page)
    others = [f"{page}:{block.line}" for block in found if block.language not in RUN_HERE]
    assert others == [], "these blocks must name their test, or say `fragment`; output is `text` or `console`"
    desk = Desk(stage, db, tmp_path)
    try:
        if programs := [block for block in found if block.language == "python"]:
            desk.python(programs)
        for block in found:
            if block.language == "sql":
                desk.sql(block.code)
            elif block.language == "sh":
                desk.shell(block.code)
    finally:
        for (role,) in db.rows("select rolname::text from pg_roles where rolname = any(%s)", [list(stage.roles)]):
            db.server.execute(f"drop owned by {role}; drop role {role}", db.name)


@pytest.mark.parametrize(
    ("language", "code", "said"),
    [
        ("python", "from supervisor import handler\n@handler('a')\ndef a(n: int): unknown(n)", "NameError"),
        ("sh", "supervisor jobs show 99", "99"),
        ("sh", "docker compose up", "must name its test"),
    ],
)
def test_a_block_that_does_not_run_is_found(language: str, code: str, said: str, db: Database, tmp_path: Path) -> None:
    desk = Desk(Stage(), db, tmp_path)
    with pytest.raises(AssertionError, match=said):
        desk.shell(code) if language == "sh" else desk.python([Block(language, (), code, 1)])


def test_each_stage_belongs_to_a_page_with_blocks_to_run() -> None:
    assert [page for page in STAGES if not unmarked(page)] == []


def test_a_test_that_a_block_names_asks_for_the_blocks_of_its_page() -> None:
    for page, test in sorted({(name, one.test) for name, path in PAGES.items() for one in blocks(path) if one.test}):
        source = (ROOT / "tests" / f"{test}.py").read_text(encoding="utf-8")
        assert re.search(r"\bexamples\(.*, __file__\)", source), f"{test} does not call tests.support.pages.examples"
        assert f'"{page}"' in source, f"{test} does not name {page}"


def test_blocks_pass_the_static_checks() -> None:
    found = []
    for name, page in PAGES.items():
        found += [f"{name}: {one}" for one in block_checks.in_prose(prose(page.read_text(encoding="utf-8")))]
        found += [f"{name}:{block.line}: {one}" for block in blocks(page) for one in block_checks.problems(block)]
    assert found == []


def test_each_fragment_of_sql_parses(db: Database) -> None:
    def parse(code: str) -> None:
        db.execute(f"do $check$ begin return; {code} end $check$")

    for page in PAGES.values():
        for block in blocks(page):
            if block.language == "sql" and block.is_fragment:
                parse(block.code)
    with pytest.raises(psycopg.errors.SyntaxError):
        parse("select * form supervisor.jobs;")


@pytest.mark.parametrize(
    ("language", "code", "said"),
    [
        ("python", "async def f(:", "does not parse"),
        ("python", "from supervisor import enqueue_all", "no public enqueue_all"),
        ("python", "from supervisor.cron import Cron", "No module named"),
        ("python", "enqueue(conn, 'a', delay=3)", "no argument delay"),
        ("python", "@handler('a', retries=3)\ndef f(): ...", "no argument retries"),
        ("python", "await job.step('a', f, tries=3)", "no argument tries"),
        ("python", "await job.pause('a', 3)", "a job has no pause"),
        ("python", "send.at(at=3).enqueue(conn)", "no argument at"),
        ("sh", "echo 'open", "does not parse"),
        ("sh", "supervisor jobs lst", "there is no command lst"),
        ("sh", "A=1 \\\n  supervisor run --workers 3  # three", "--workers"),
        ("sh", "python manage.py supervisor run --processes many", "many"),
        ("console", "$ supervisor jobs show\nsupervisor job 41", "supervisor jobs show"),
        ("json", "{'a': 1}", "does not parse"),
        ("yaml", "a: [1", "does not parse"),
    ],
)
def test_a_wrong_fragment_is_found(language: str, code: str, said: str) -> None:
    [problem] = block_checks.problems(Block(language, ("fragment",), code, 1))
    assert said in problem


def test_a_wrong_command_in_a_sentence_is_found() -> None:
    text = "Use `supervisor jobs retry --from STEP`, `supervisor jobs\nredo` or `supervisor status --all`."
    assert [problem.split(": ")[1] for problem in block_checks.in_prose(text)] == [
        "redo does not exist",
        "--all does not exist",
    ]

"""Beside the real supervisord, however the two were installed: both programs run, under both of our import names."""

import re
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final
from urllib.request import urlopen

import pytest

from bench.tools.ports import free_port
from tests.support.database import Database
from tests.support.packages import ROOT, TOOLS, NewUser, lend_bytecode, run, wheel
from tests.support.sizes import FULL
from tests.support.waiting import wait_until

SUPERVISORD: Final = "supervisor==4.3.0"
HISTORIES: Final = ("ours theirs", "theirs ours", "ours theirs -theirs", "editable theirs", "ours behind", "ours ahead")
WAYS: Final = [
    (tool, history) for tool in ("uv", "pip") for history in HISTORIES if FULL or tool == "uv" or "-" in history
]
CONFIGURATION: Final = """
[supervisord]
nodaemon = true
childlogdir = %(here)s
[inet_http_server]
port = 127.0.0.1:{port}
[supervisorctl]
serverurl = http://127.0.0.1:{port}
[rpcinterface:supervisor]
supervisor.rpcinterface_factory = supervisor.rpcinterface:make_main_rpcinterface
[program:jobs]
command = {command}
startsecs = 0
autorestart = false
redirect_stderr = true
stdout_logfile = %(here)s/jobs.log
"""
HANDLERS: Final = """
from supervisor import Job, handler
import pg_supervisor

@handler("first")
def first(job: Job) -> None:
    print("ran under the first name", flush=True)

@pg_supervisor.handler("second")
def second() -> None:
    print("ran under the second name", flush=True)
"""
PRODUCER: Final = """
import os, psycopg
from {name} import enqueue
with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"]) as conn:
    enqueue(conn, "first")
    enqueue(conn, "second")
"""

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]  # installing waits for downloads


class Machine(NewUser):
    """A user whose environment has had the installations of *history*. It borrows our dependencies from the tests.

    `behind` and `ahead` put supervisord into another place of the path. `unhooked` is an installation in which Python
    runs no .pth file, as after `pip install --target`.
    """

    def __init__(self, place: Path, history: str, tool: str = "uv") -> None:
        super().__init__(place)
        environment, apart = place / "venv", place / "apart"
        run(TOOLS / "uv", "venv", "--no-project", "--python", sys.executable, environment)
        self.packages = environment / Path(sysconfig.get_path("purelib")).relative_to(sys.prefix)
        (self.packages / "zz_borrowed.pth").write_text(sysconfig.get_path("purelib"))
        self.env["PATH"] = f"{environment}/bin:{self.env['PATH']}"
        self.env["UV_PYTHON"] = self.env["PIP_PYTHON"] = str(environment / "bin/python")
        pip, yes = ("uv pip", "") if tool == "uv" else (f"{sys.executable} -m pip", "--yes")
        install = f"{pip} install --no-deps"
        steps = {
            "ours": f"{install} --force-reinstall {wheel()}",
            "editable": f"{install} --editable {ROOT}",
            "theirs": f"{install} {SUPERVISORD}",
            "-ours": f"{pip} uninstall {yes} pg-supervisor",
            "-theirs": f"{pip} uninstall {yes} supervisor",
            "behind": f"{install} --target {apart} {SUPERVISORD}; echo {apart} > {self.packages}/apart.pth",
            "ahead": f"{install} --target {apart} {SUPERVISORD}",
            "unhooked": f"rm {self.packages}/pg_supervisor.pth",
        }
        self.types("\n".join(steps[step] for step in history.split()))
        self.env["PATH"] += f":{apart}/bin"
        if "ahead" in history:
            self.env["PYTHONPATH"] = str(apart)
        lend_bytecode(environment)

    def python(self, code: str, *, code_of_exit: int = 0) -> subprocess.CompletedProcess[str]:
        (self.directory / "program.py").write_text(code)
        return self.types("python program.py", code=code_of_exit)

    @contextmanager
    def supervising(self, command: str) -> Iterator[None]:
        """Let supervisord run *command*, and ask supervisorctl about it."""
        (self.directory / "supervisord.conf").write_text(CONFIGURATION.format(port=free_port(), command=command))
        assert "[supervisord]" in self.types("echo_supervisord_conf").stdout
        with self.running("supervisord -c supervisord.conf", until="jobs entered RUNNING state"):
            assert "RUNNING" in self.types("supervisorctl -c supervisord.conf status").stdout
            yield


def wait_for_lines(log: Path, *lines: str) -> None:
    try:
        wait_until(lambda: all(line in log.read_text() for line in lines), 90, f"the log has {lines}")
    finally:
        print(log.read_text())


def add_jobs(user: Machine, db: Database, name: str) -> None:
    user.env |= {"SUPERVISOR_DATABASE_URL": db.conninfo, "SUPERVISOR_PROCESSES": "1"}
    (user.directory / "handlers.py").write_text(HANDLERS)
    user.python(PRODUCER.format(name=name))


@pytest.mark.parametrize(("tool", "history"), WAYS)
def test_both_programs_run_and_both_names_work(tool: str, history: str, db: Database, tmp_path: Path) -> None:
    user = Machine(tmp_path, history, tool)
    add_jobs(user, db, "supervisor")
    if "-theirs" in history:
        assert not (user.packages / "supervisor/__init__.py").exists()
        user.types("supervisor run --until-idle 0.1s")
    else:
        with user.supervising("supervisor run"):
            wait_for_lines(user.directory / "jobs.log", "ran under the first name", "ran under the second name")
    assert db.value("select count(*)::int from supervisor.jobs where status = 'done'") == 2


def test_without_the_hook_the_first_name_gives_the_remedy_and_all_programs_run(db: Database, tmp_path: Path) -> None:
    user, port = Machine(tmp_path, "ours theirs unhooked"), free_port()
    refused = user.python("from supervisor import handler", code_of_exit=1)
    assert "Write `from pg_supervisor import ...`" in refused.stderr
    add_jobs(user, db, "pg_supervisor")
    user.env["SUPERVISOR_DASHBOARD_PORT"] = str(port)
    with user.supervising("python -m pg_supervisor run"):
        wait_for_lines(
            user.directory / "jobs.log", "under the first name", "under the second name", "dashboard.serving"
        )
        with urlopen(f"http://127.0.0.1:{port}/", timeout=60) as page:
            assert b"Queues" in page.read()


@pytest.mark.parametrize("history", ["theirs ours", "ours theirs", "theirs ours -ours"])
def test_supervisord_needs_none_of_our_dependencies(history: str, tmp_path: Path) -> None:
    user = Machine(tmp_path, history)
    (user.packages / "zz_borrowed.pth").unlink()
    with user.supervising("sleep 600"):
        user.python("from supervisor import childutils, xmlrpc")  # as its event listeners do
    if "-ours" not in history:
        assert "No module named 'p" in user.python("from supervisor import Job", code_of_exit=1).stderr


SAME: Final = """
import importlib, pickle, sys, types
import supervisor.handler  # it has the name of the decorator
import pg_supervisor.testing, supervisor
from pg_supervisor import *
from pg_supervisor.errors import SupervisorError

assert handler is supervisor.handler is sys.modules["supervisor.handler"].handler
assert pg_supervisor is supervisor and type(supervisor) is types.ModuleType
assert pickle.loads(pickle.dumps(SupervisorError)) is supervisor.errors.SupervisorError
for name in {names}:
    module = importlib.import_module(f"pg_supervisor.{{name}}")
    assert module is sys.modules[f"supervisor.{{name}}"] and module.__spec__.name == f"supervisor.{{name}}", name

import django
from django.apps import apps
from django.conf import settings
from django.core.management import get_commands
database = dict(ENGINE="django.db.backends.postgresql")
settings.configure(INSTALLED_APPS=["pg_supervisor.django"], DATABASES=dict(default=database))
django.setup()
assert apps.get_model("supervisor", "Job") and "supervisor" in get_commands()
"""
TEST: Final = """
from pg_supervisor import enqueue
from pg_supervisor.testing import assert_enqueued

def test_it(supervisor_conn):
    enqueue(supervisor_conn, "mail")
    assert_enqueued(supervisor_conn, "mail")
"""
TYPED: Final = """
from {name} import Job, handler
from {name}.errors import SupervisorError

@handler("mail")
def mail(job: Job, to: int) -> None: ...

reveal_type(mail)
reveal_type(SupervisorError("x"))
"""


def test_the_second_name_has_the_same_modules_fixtures_and_types(db: Database, tmp_path: Path) -> None:
    user = Machine(tmp_path, "ours theirs")
    user.python(SAME.format(names=["testing", "django", "queues", "settings", "core.model.handler"]))

    (user.directory / "conftest.py").write_text('pytest_plugins = ["pg_supervisor.testing.pytest"]')
    (user.directory / "test_it.py").write_text(TEST)
    user.env |= {"SUPERVISOR_TEST_DATABASE_URL": db.conninfo, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    user.types("python -m pytest -W error")

    for name in ("supervisor", "pg_supervisor"):
        (user.directory / f"with_{name}.py").write_text(TYPED.format(name=name))
    for checker in ["pyright --pythonpath $UV_PYTHON", *["mypy --python-executable $UV_PYTHON"] * FULL]:
        said = user.types(f"{TOOLS}/{checker} with_*.py").stdout
        assert (
            len(re.findall(r"HandlerWithResult\[.*to: int", said))
            == len(re.findall(r'SupervisorError"$', said, re.M))
            == 2
        )


@pytest.mark.completeness
def test_type_checkers_find_each_module_of_the_manual_under_the_second_name() -> None:
    manual = "".join(page.read_text() for page in (ROOT / "docs").rglob("*") if page.suffix in (".md", ".py"))
    imported = set(re.findall(r"^ *from supervisor\.(\w+) import", manual, re.M))
    repeated = {file.stem: file.read_text() for file in (ROOT / "pg_supervisor").glob("[a-z]*.py")}
    assert "testing" in imported
    assert imported - repeated.keys() == set()
    assert repeated == {name: f"from supervisor.{name} import *\n" for name in repeated}


def test_a_module_of_the_user_that_hides_the_package_is_named(tmp_path: Path) -> None:
    (tmp_path / "supervisor.py").touch()
    done = subprocess.run([sys.executable, "-c", "import pg_supervisor"], cwd=tmp_path, capture_output=True, text=True)
    assert f"ImportError: {tmp_path}/supervisor.py hides the package 'supervisor'" in done.stderr

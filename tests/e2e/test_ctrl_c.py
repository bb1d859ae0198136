"""Ctrl-C in the terminal of `supervisor run` drains the supervisor, and spares what its handlers have started."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from supervisor.runtime import exit_codes
from tests.support import proc
from tests.support.database import Database
from tests.support.terminal import CTRL_C, Terminal
from tests.support.waiting import wait_until

HANDLERS: Final = """
import asyncio, multiprocessing, os, signal, subprocess, time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from supervisor import handler

def work(way):
    Path(f"{way}.new").write_text(str(os.getpid()))
    os.rename(f"{way}.new", f"{way}.pid")
    deadline = time.monotonic() + 80
    while not Path("go").exists() and time.monotonic() < deadline:
        time.sleep(0.05)

def command(way):
    return ["/bin/sh", "program.sh", way]

def pool(way, method, initializer=None):
    with ProcessPoolExecutor(1, multiprocessing.get_context(method), initializer) as made:
        made.submit(work, way).result()

def fork(way):
    process = multiprocessing.get_context("fork").Process(target=work, args=(way,))
    process.start()
    process.join()
    return process.exitcode

WAYS = {
    "run": lambda way: subprocess.call(command(way)),
    "preexec": lambda way: subprocess.call(command(way), preexec_fn=os.getpid),
    "own_session": lambda way: subprocess.call(command(way), preexec_fn=os.setsid),
    "system": lambda way: os.system(" ".join(command(way))),
    "posix_spawn": lambda way: os.waitpid(os.posix_spawn("/bin/sh", command(way), os.environ), 0)[1],
    "fork": fork,
    "fork_pool": lambda way: pool(way, "fork"),
    "spawn_pool": lambda way: pool(way, "spawn"),
    "server_pool": lambda way: pool(way, "forkserver"),
    "pool_with_session": lambda way: pool(way, "fork", os.setsid),
}

@handler("start")
def start(way: str) -> None:
    assert not WAYS[way](way)

@handler("start_async")
async def start_async(way: str) -> None:
    before = os.getpid if way == "loop_preexec" else None
    assert not await (await asyncio.create_subprocess_exec(*command(way), preexec_fn=before)).wait()

@handler("talk", max_attempts=1)
def talk() -> None:
    with open("/dev/tty") as keys, open("/dev/tty", "w", buffering=1) as screen:
        screen.write("handler asks\\n")
        screen.write(f"handler got {keys.readline()}")
    subprocess.run("echo program asks; read x; echo program got $x", shell=True, check=True)
    ask = "echo login asks; read x < /dev/tty; echo login got $x > /dev/tty"
    subprocess.run(ask, shell=True, check=True, process_group=os.getpgrp())
    with subprocess.Popen(["sleep", "60"]) as program:
        program.send_signal(signal.SIGINT)
    assert program.returncode == -signal.SIGINT
"""
PROGRAM: Final = """
echo $$ > $1.new && mv $1.new $1.pid
for _ in $(seq 800); do [ -e go ] && exit 0; sleep 0.1; done
exit 1
"""
WAYS: Final = (
    *("run", "preexec", "own_session", "system", "posix_spawn", "loop", "loop_preexec"),
    *("fork", "fork_pool", "spawn_pool", "server_pool", "pool_with_session"),
)


@pytest.fixture
def terminal(db: Database, tmp_path: Path) -> Iterator[Terminal]:
    (tmp_path / "shop.py").write_text(HANDLERS)
    (tmp_path / "program.sh").write_text(PROGRAM)
    given = {"DATABASE_URL": db.conninfo, "HANDLERS": "shop", "HEALTH_PORT": "off", "RUN_DIR": str(tmp_path)}
    given |= {"PROCESSES": "1", "CONCURRENCY": "20", "DRAIN_TIMEOUT_S": "70"}
    with Terminal(["run"], tmp_path, {f"SUPERVISOR_{name}": value for name, value in given.items()}) as opened:
        yield opened
        (tmp_path / "go").touch()


def start(db: Database, folder: Path, *ways: str) -> list[int]:
    """Let a job start a process in each of *ways*, and return their pids when they run."""
    files = [folder / f"{way}.pid" for way in ways]
    for way, file in zip(ways, files, strict=True):
        kind = "start_async" if way.startswith("loop") else "start"
        db.execute("select supervisor.enqueue(%s, %s::jsonb, max_attempts => 1)", [kind, json.dumps({"way": way})])
        wait_until(file.exists, 60, f"the process of {way} runs")
    return [int(file.read_text()) for file in files]


def test_jobs_that_wait_for_programs_forks_and_pools_finish(db: Database, tmp_path: Path, terminal: Terminal) -> None:
    start(db, tmp_path, *WAYS)

    terminal.type(CTRL_C)
    terminal.shows("stopping (SIGINT)")
    (tmp_path / "go").touch()

    assert terminal.ends() == exit_codes.OK
    assert db.rows("select payload ->> 'way', last_error from supervisor.jobs where status <> 'done'") == []


def test_the_second_one_ends_them_and_costs_no_attempt(db: Database, tmp_path: Path, terminal: Terminal) -> None:
    pids = start(db, tmp_path, "run", "loop", "fork")

    terminal.type(CTRL_C)
    terminal.shows("stopping (SIGINT)")
    terminal.type(CTRL_C)

    terminal.ends()
    assert db.rows("select status, attempts, crashes from supervisor.jobs") == [("queued", 0, 0)] * 3
    assert not [pid for pid in pids if (found := proc.look(pid)) and found.alive]


def test_handlers_and_programs_still_use_the_terminal_and_sigint(db: Database, terminal: Terminal) -> None:
    db.execute("select supervisor.enqueue('talk', '{}')")

    for who in ("handler", "program", "login"):
        terminal.shows(f"{who} asks")
        terminal.type("yes\n")
        terminal.shows(f"{who} got yes")

    terminal.shows("talk done")

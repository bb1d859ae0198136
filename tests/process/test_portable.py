"""The service on a system that has nothing of Linux (support/without_linux). `make portable` runs further tests so."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

import pytest
from prometheus_client.parser import text_string_to_metric_families

from supervisor import cancel_jobs
from supervisor.core.runtime import exit_codes
from tests.support import proc
from tests.support.database import Database
from tests.support.jobs import enqueue, job
from tests.support.service import Service
from tests.support.waiting import wait_until
from tests.support.without_linux import launcher

Start = Callable[..., Service]

TRIES: Final = """
import ctypes, os, resource, socket, time
libc = ctypes.CDLL(None)
works = {
    "proc": lambda: os.listdir("/proc"),
    "cgroups": lambda: os.listdir("/sys/fs/cgroup"),
    "pidfd": lambda: libc.syscall(434, os.getpid(), 0) >= 0,
    "memfd": lambda: libc.memfd_create(b"", 0) >= 0,
    "prctl": lambda: libc.prctl(36, 1, 0, 0, 0) == 0,
    "packets": lambda: socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET),
    "boot clock": lambda: time.CLOCK_BOOTTIME,
    "limit of locks": lambda: resource.getrlimit(10),
    "waitid": lambda: os.waitid,
}
for name, ask in works.items():
    try:
        if ask():
            print(name)
    except (AttributeError, OSError, ValueError):
        pass
"""

HANDLERS: Final = """
import concurrent.futures, json, multiprocessing, os, resource, signal, subprocess
from supervisor import handler

IMPORTED_BY = os.getpid()

@handler("look")
def look(path: str) -> None:
    facts = {
        "own import": IMPORTED_BY == os.getpid(),
        "parent": os.getppid(),
        "blocked": sorted(signal.pthread_sigmask(signal.SIG_BLOCK, [])),
        "open files": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
    }
    with open(path, "w") as file:
        json.dump(facts, file)

@handler("program")
def program(path: str) -> None:
    subprocess.run(["/bin/sh", "-c", f"sleep 300 & echo $! > {path}; wait"])

@handler("nested")
def nested(how: str, path: str) -> None:
    command = ["/bin/sh", "-c", f"echo $$ > {path}; exec sleep 300"]
    if how == "pool":
        with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
            pool.submit(subprocess.call, command).result()
    else:
        process = multiprocessing.get_context(how).Process(target=subprocess.call, args=(command,))
        process.start()
        process.join()
"""


def spare_of(one: Service) -> int:
    def spares() -> list[int]:
        started = {event["pid"] for event in one.events("worker.started")}
        children = {child.pid for child in proc.children(one.parent_pid)} - started
        return [pid for pid in children if "spawn_main" in proc.command_line(pid)]

    [pid] = wait_until(spares, 30, "there is a spare")
    return int(pid)


def test_the_facilities_are_really_gone() -> None:
    def found(*under: str) -> list[str]:
        said = subprocess.run([*under, sys.executable, "-c", TRIES], capture_output=True, text=True, check=True)
        return said.stdout.splitlines()

    assert {"proc", "memfd", "prctl", "packets", "boot clock", "limit of locks", "waitid"} <= set(found())
    assert found(*launcher()) == []


def test_a_worker_is_no_fork_and_its_death_ends_its_subprocesses(db: Database, service: Start, tmp_path: Path) -> None:
    (tmp_path / "looking.py").write_text(HANDLERS)
    one = service(handlers="looking", processes=1, under=launcher(), env={"PYTHONPATH": str(tmp_path)})
    facts, pids = tmp_path / "facts", tmp_path / "pids"
    enqueue(db, "look", {"path": str(facts)})
    db.wait_for("select count(*)::int from supervisor.history", 1)
    [crashing] = enqueue(db, "program", {"path": str(pids)}, max_crashes=1)
    grandchild = int(wait_until(lambda: pids.exists() and pids.read_text(), 30, "the program runs"))
    [worker], spare = one.worker_pids(), spare_of(one)

    proc.kill(worker)

    assert one.wait_event("worker.exited", pid=worker)["code"] == -9
    wait_until(lambda: not ((found := proc.look(grandchild)) and found.alive), 10, "the program has ended")
    proc.reap(grandchild)
    db.wait_for("select status from supervisor.jobs where id = %s", "dead", params=[crashing])
    assert "SIGKILL" in job(db, crashing)["last_error"]
    assert one.wait_event("worker.ready", 30, count=2)["pid"] == spare
    expected = {"own import": True, "parent": one.parent_pid, "blocked": [], "open files": 1024}
    assert json.loads(facts.read_text()) == expected
    assert one.stop() == exit_codes.OK


@pytest.mark.slow
def test_a_spare_that_was_killed_or_signalled_costs_no_worker(db: Database, service: Start) -> None:
    one = service(processes=1, under=launcher())
    spare = spare_of(one)
    proc.kill(spare)
    wait_until(lambda: not ((found := proc.look(spare)) and found.alive), 10, "the spare is dead")
    proc.kill(one.worker_pids()[0])
    one.wait_event("worker.started", 30, count=2)

    os.killpg(one.parent_pid, signal.SIGHUP)  # the new worker and the new spare are still importing

    enqueue(db, "t.effect")
    db.wait_for("select count(*)::int from supervisor.history", 1, 30)
    assert len(one.events("worker.exited")) == 1
    spare_of(one)
    one.kill()
    wait_until(lambda: not one.processes(), 30, "worker and spare have followed their parent")


@pytest.mark.slow
def test_a_worker_that_starts_after_an_extra_worker_can_fill_its_slots(db, service, tmp_path):
    one = service(processes=1, under=launcher())
    [suspect] = enqueue(db, "t.effect", delay=3600)
    db.execute("update supervisor.job set priority = priority + 1000, run_at = now() where id = %s", [suspect])
    one.wait_event("worker.exited", 90, role="suspect")
    proc.kill(one.worker_pids()[0])
    one.wait_event("worker.ready", 60, slot=0, count=2)

    enqueue(db, "t.wait", {"file": str(tmp_path / "end")}, count=3)

    db.wait_for("select count(distinct job_id) from effects where note = 'start' and job_id > %s", 3, 60, [suspect])
    (tmp_path / "end").touch()
    assert one.events("worker.failed") == []


@pytest.mark.slow
def test_a_dry_run_warns_if_it_cannot_block_connections() -> None:
    code = "from supervisor.tools.rehearsal.outside_calls import refuse_outside_calls; refuse_outside_calls()"
    said = subprocess.run([*launcher(), sys.executable, "-c", code], capture_output=True, text=True)
    assert said.returncode == 1
    assert "network calls cannot be blocked on this machine" in said.stderr
    assert "--canary" in said.stderr


@pytest.mark.slow
def test_the_subprocesses_of_a_process_of_multiprocessing_end_with_it(
    db: Database, service: Start, tmp_path: Path
) -> None:
    (tmp_path / "looking.py").write_text(HANDLERS)
    one = service(handlers="looking", processes=1, under=launcher(), env={"PYTHONPATH": str(tmp_path)})

    def started(how: str) -> tuple[int, int]:
        path = tmp_path / how
        [job_id] = enqueue(db, "nested", {"how": how, "path": str(path)}, max_crashes=1)
        return job_id, int(wait_until(lambda: path.exists() and path.read_text(), 60, f"the program of {how} runs"))

    def lives(pid: int) -> bool:
        return bool((found := proc.look(pid)) and found.alive)

    (spawned, of_run), (_, of_pool), (forked, of_server) = map(started, ("spawn", "pool", "forkserver"))
    try:
        for cancelled, pid in (spawned, of_run), (forked, of_server):
            assert lives(pid)
            cancel_jobs(db.connect(), [cancelled])
            wait_until(lambda pid=pid: not lives(pid), 15, "the program of the cancelled run has ended")
        assert lives(of_pool)

        proc.kill(one.worker_pids()[0])
        wait_until(lambda: not lives(of_pool), 15, "the worker's programs have ended")
    finally:
        for pid in (of_run, of_pool, of_server):
            if lives(pid):
                proc.kill(pid)
            proc.reap(pid)


@pytest.mark.slow
def test_a_worker_warns_if_its_files_differ_from_those_of_the_first(service: Start, tmp_path: Path) -> None:
    (tmp_path / "looking.py").write_text(f"import prices\n{HANDLERS}")
    prices = tmp_path / "prices.py"
    prices.write_text("TAX = 7")
    one = service(handlers="looking", processes=1, under=launcher(), env={"PYTHONPATH": str(tmp_path)})
    proc.kill(one.wait_event("worker.ready", 30)["pid"])
    second = one.wait_event("worker.ready", 30, count=2)["pid"]
    assert one.events("worker.code_changed") == []

    prices.write_text("TAX = 19")
    proc.kill(second)
    third = one.wait_event("worker.ready", 30, count=3)["pid"]
    assert one.wait_event("worker.code_changed")["files"] == [str(prices)]

    prices.unlink()
    proc.kill(third)
    assert one.wait_event("worker.code_changed", 30, count=2)["files"] == [str(prices)]


@pytest.mark.slow
def test_the_metrics_include_process_statistics(tmp_path: Path) -> None:
    code = (
        "import os, sys; from supervisor.core import metrics; held = [os.pipe() for _ in range(50)];"
        "print(metrics.render(sys.argv[1]).decode())"
    )
    said = subprocess.run([*launcher(), sys.executable, "-c", code, tmp_path], capture_output=True, text=True)
    assert said.returncode == 0, said.stderr
    seen = {one.name: one.value for family in text_string_to_metric_families(said.stdout) for one in family.samples}
    assert 2**22 < seen["process_resident_memory_bytes"] < 2**33
    assert seen["process_cpu_seconds_total"] > 0
    assert 103 <= seen["process_open_fds"] < seen["process_max_fds"] == 256

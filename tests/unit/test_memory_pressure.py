"""Getting ahead of the kernel when memory runs out: which worker is ended, and when none is.

The control group is a directory of files; the workers are real processes of known size.
"""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from supervisor.core.runtime.platform.cgroup import Memory, directories, memory, memory_groups, usable_cpus
from supervisor.service.parent.workers.processes.exit_reasons import OUT_OF_MEMORY
from supervisor.service.parent.workers.processes.worker_states import ProcessState
from supervisor.service.parent.workers.watchdogs.memory_pressure import MemoryWatch
from supervisor.service.wire.scoreboard import ScoreboardSnapshot, WorkerState
from supervisor.service.wire.worker_config import Role
from tests.support.waiting import wait_until

MIB = 2**20
FILL = "import sys, time; taken = b'x' * (int(sys.argv[1]) * 2**20); print('full', flush=True); time.sleep(60)"
START = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {FILL!r}, sys.argv[1]])"


class Worker:
    """What the watch asks of a worker, around a process that takes *size_mb* itself, or by a program it starts."""

    def __init__(self, number: int, size_mb: int, program: str = FILL) -> None:
        command = [sys.executable, "-c", program, str(size_mb)]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE)
        assert self.process.stdout is not None
        assert self.process.stdout.readline() == b"full\n"
        self.number = number
        self.pid = self.process.pid
        self.role = Role.REGULAR
        self.state = ProcessState.READY
        self.initial_rss = 10 * MIB
        self.stop_reason: str | None = "drain"

    def snapshot(self) -> ScoreboardSnapshot:
        return ScoreboardSnapshot(self.pid, 1, 0, WorkerState.READY, 0, 0, 0, 0, 0, [])

    def kill(self, reason: str) -> None:
        self.state = ProcessState.KILLED
        self.process.kill()


@pytest.fixture
def workers() -> Iterator[Callable[..., Worker]]:
    made: list[Worker] = []

    def make(*args: Any) -> Worker:
        made.append(Worker(len(made), *args))
        return made[-1]

    yield make
    for one in made:
        one.process.kill()
        one.process.wait(10)
        assert one.process.stdout is not None
        one.process.stdout.close()


def group(place: Path, *, limit_mb: int, used_mb: int, cached_mb: int = 0, version: int = 2) -> Path:
    """The files of a control group."""
    names = {
        1: ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_inactive_file"),
        2: ("memory.max", "memory.current", "inactive_file"),
    }
    most, used, cached = names[version]
    (place / most).write_text(f"{limit_mb * MIB}\n")
    (place / used).write_text(f"{(used_mb + cached_mb) * MIB}\n")
    (place / "memory.stat").write_text(f"anon 1\n{cached} {cached_mb * MIB}\n")
    return place


def watch(place: Path, *workers: Worker) -> MemoryWatch:
    living: Any = lambda: workers  # noqa: E731
    return MemoryWatch(living, cgroup_dirs=[place])


@pytest.mark.parametrize("version", [1, 2])
def test_page_cache_does_not_count(tmp_path: Path, version: int) -> None:
    place = group(tmp_path, limit_mb=512, used_mb=100, cached_mb=400, version=version)
    assert memory([place]) == Memory(512 * MIB, 100 * MIB)


@pytest.mark.parametrize(("name", "none"), [("memory.max", "max"), ("memory.limit_in_bytes", "9223372036854771712")])
def test_an_unlimited_cgroup_has_no_memory_limit(tmp_path: Path, name: str, none: str) -> None:
    (tmp_path / name).write_text(none + "\n")
    assert memory([tmp_path]) is None
    assert watch(tmp_path).check() >= 1


def test_the_group_is_found_in_both_versions(tmp_path: Path) -> None:
    own = tmp_path / "own"
    own.write_text("4:memory:/docker/a:b\n1:cpu,cpuacct:/x\n0::/docker/a:b\n")
    root = tmp_path / "cgroup"
    assert directories(root, own) == (root / "docker/a:b", root, root / "memory/docker/a:b", root / "memory")


@pytest.mark.parametrize(("own_mb", "expected"), [(None, (512, 300)), (1024, (512, 300)), (256, (256, 100))])
def test_the_tightest_limit_applies_even_if_it_is_that_of_a_slice(tmp_path, own_mb, expected):
    (own := tmp_path / "own").write_text("0::/jobs.slice/shop.service\n")
    (unit := tmp_path / "jobs.slice/shop.service").mkdir(parents=True)
    group(unit.parent, limit_mb=512, used_mb=300)
    if own_mb:
        group(unit, limit_mb=own_mb, used_mb=100)
    assert memory(memory_groups(tmp_path, own)) == tuple(size * MIB for size in expected)


def test_the_worker_that_has_grown_most_is_ended_before_the_limit(
    tmp_path: Path, workers: Callable[..., Worker]
) -> None:
    thin, fat = workers(20), workers(120)
    place = group(tmp_path, limit_mb=512, used_mb=400)
    one = watch(place, thin, fat)
    far = one.check()
    assert (thin.state, fat.state) == (ProcessState.READY, ProcessState.READY)
    group(place, limit_mb=512, used_mb=500)
    assert one.check() < far
    assert (thin.state, fat.state) == (ProcessState.READY, ProcessState.KILLED)
    assert fat.stop_reason == OUT_OF_MEMORY
    one.check()
    assert thin.state is ProcessState.READY


def test_no_neighbour_is_ended_while_a_killed_worker_gives_its_memory_back(
    tmp_path: Path, workers: Callable[..., Worker]
) -> None:
    """The kernel shows no size for such a process, but the group still counts it. Its neighbour must not be charged."""
    thin, fat = workers(40), workers(120)
    one = watch(group(tmp_path, limit_mb=512, used_mb=482), thin, fat)
    one.check()
    wait_until(lambda: Path(f"/proc/{fat.pid}/statm").read_text().split()[1] == "0")
    one.check()
    assert (thin.state, fat.state) == (ProcessState.READY, ProcessState.KILLED)


def test_no_worker_is_ended_for_memory_that_was_freed_during_the_check(
    tmp_path: Path, workers: Callable[..., Worker]
) -> None:
    thin = workers(40)

    def living() -> Any:
        group(tmp_path, limit_mb=512, used_mb=100)
        return [thin]

    MemoryWatch(living, cgroup_dirs=[group(tmp_path, limit_mb=512, used_mb=482)]).check()
    assert thin.state is ProcessState.READY


def test_a_subprocess_that_a_handler_started_counts_and_ends_with_its_worker(
    tmp_path: Path, workers: Callable[..., Worker]
) -> None:
    thin, parent = workers(40), workers(120, START)
    children = Path(f"/proc/{parent.pid}/task/{parent.pid}/children").read_text().split()
    watch(group(tmp_path, limit_mb=512, used_mb=500), thin, parent).check()
    assert (thin.state, parent.state) == (ProcessState.READY, ProcessState.KILLED)
    deadline = time.monotonic() + 10
    for pid in children:
        while Path(f"/proc/{pid}/statm").exists() and Path(f"/proc/{pid}/statm").read_text().split()[1] != "0":
            assert time.monotonic() < deadline, "the program goes on"
            time.sleep(0.01)


def test_no_worker_is_ended_where_that_would_not_help(tmp_path: Path, workers: Callable[..., Worker]) -> None:
    thin = workers(12)
    watch(group(tmp_path, limit_mb=1024, used_mb=1020), thin).check()
    assert thin.state is ProcessState.READY


@pytest.mark.parametrize(
    "files",
    [{"cpu.max": "50000 100000"}, {"cpu/cpu.cfs_quota_us": "50000", "cpu/cpu.cfs_period_us": "100000"}],
    ids=["version 2", "version 1"],
)
def test_a_quota_of_processor_time_counts_rounded_up(tmp_path: Path, files: dict[str, str]) -> None:
    (tmp_path / "cpu").mkdir()
    free = usable_cpus(tmp_path)
    for name, text in files.items():
        (tmp_path / name).write_text(text + "\n")
    assert usable_cpus(tmp_path) == 1 <= free
    first = next(iter(files))
    (tmp_path / first).write_text("max 100000\n" if first == "cpu.max" else "-1\n")
    assert usable_cpus(tmp_path) == free

"""What /proc or a cgroup does not say is unknown, and never an error."""

import builtins
import io
import os
import random
import signal
import subprocess
from pathlib import Path

import pytest

from supervisor.core.runtime.platform import cgroup, has_proc, machine, process_memory, processes, this_process

pytestmark = pytest.mark.skipif(not has_proc(), reason="needs /proc")
OF_GROUP = {
    "memory.max": b"1000000\n",
    "memory.current": b"900000\n",
    "memory.stat": b"anon 1\ninactive_file 800000\n",
    "memory.events": b"oom 1\noom_kill 1\n",
    "cpu.max": b"50000 100000\n",
}


def change_files(monkeypatch, change):
    """Pass each file of /proc and /sys through *change*, which returns None for a missing one."""
    real = io.open

    def changed(path, mode="r", *args, **options):
        if not str(path).startswith(("/proc/", "/sys/")):
            return real(path, mode, *args, **options)
        if (data := OF_GROUP.get(Path(path).name)) is None:
            with real(path, "rb") as file:
                data = file.read()
        if (data := change(Path(path).name, data)) is None:
            raise FileNotFoundError(path)
        return io.BytesIO(data) if "b" in mode else io.StringIO(os.fsdecode(data))

    monkeypatch.setattr(io, "open", changed)
    monkeypatch.setattr(builtins, "open", changed)


def test_every_reader_accepts_missing_files_lines_and_fields(monkeypatch):
    rng, pid = random.Random(1), os.getpid()

    def damaged(_, data):
        lines = b"".join(line for line in data.splitlines(keepends=True) if rng.random() < 0.5)
        return rng.choice([None, b"", lines, data[: rng.randint(0, len(data))], data, data])

    change_files(monkeypatch, damaged)
    for _ in range(100):
        assert cgroup.usable_cpus() >= 1
        assert this_process.resident_bytes() >= 0
        assert processes.start_time_of(pid) is not None
        assert this_process.thread_name(pid) is not None
        for read in (cgroup.memory, cgroup.oom_kills, machine.boot_id, this_process.mapped_files):
            read()
        for read in (processes.command_line, processes.resident_bytes):
            read(pid)
        for sort in ("anonymous", "private", "inherited", "shared"):
            assert getattr(process_memory, f"{sort}_bytes")(pid) >= 0
        this_process.has_signal_handler(signal.SIGINT)
        machine.file_system(Path.cwd())
        cgroup.memory_limit_mb(cgroup.ROOT)


def test_children_and_signal_handlers_are_found_in_another_way(monkeypatch):
    change_files(monkeypatch, {"children": None, "status": b"Name:\tpython\n"}.get)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert child.pid in this_process.children()
    assert not this_process.has_signal_handler(signal.SIGURG)


def test_memory_is_unknown_if_the_page_cache_is(monkeypatch):
    change_files(monkeypatch, lambda name, data: b"" if name == "memory.stat" else data)
    assert cgroup.memory([cgroup.ROOT]) is None


@pytest.mark.parametrize("limited", ["", "a.slice", "a.slice/b.service"])
@pytest.mark.parametrize("version", [1, 2])
def test_the_tightest_cpu_limit_of_all_enclosing_groups_applies(tmp_path, version, limited):
    (own := tmp_path / "own").write_text(("0:" if version == 2 else "3:cpu,cpuacct") + ":/a.slice/b.service\n")
    for group in ("", "a.slice", "a.slice/b.service"):
        quota = 50 if group == limited else 400
        files = {"cpu.max": f"{quota} 100"} if version == 2 else {"cpu.cfs_quota_us": quota, "cpu.cfs_period_us": 100}
        (place := tmp_path / ("" if version == 2 else "cpu") / group).mkdir(exist_ok=True)
        for name, value in files.items():
            (place / name).write_text(f"{value}\n")
    assert (cgroup.cpu_limit(tmp_path, own), cgroup.usable_cpus(tmp_path, own)) == (0.5, 1)

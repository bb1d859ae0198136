"""Reads the memory limit, memory usage and CPU quota of this process's cgroup.

    version 2   memory.max, memory.current, memory.stat, memory.events      one tree for everything
    version 1   memory.limit_in_bytes, memory.usage_in_bytes, ...           a tree for memory, beneath `memory/`

Always true: unreadable files are skipped, so a system without cgroups appears to have no limits.

Elsewhere: avoiding the kernel's OOM killer (service/parent/workers/watchdogs/memory_pressure.py).
"""

import math
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

ROOT: Final = Path("/sys/fs/cgroup")
_PROC_FILE: Final = Path("/proc/self/cgroup")
_NO_LIMIT: Final = 2**60
"""Version 1 writes a number near 2^63 if there is no limit."""
_RECLAIMABLE: Final = {
    2: (b"inactive_file", b"active_file", b"slab_reclaimable"),
    1: (b"total_inactive_file", b"total_active_file"),
}


def _own_groups(root: Path, proc_file: Path, controller: str) -> list[tuple[Path, Path]]:
    """Return each tree that may have the files of *controller*, with the path of this process's cgroup in it."""
    try:
        lines = [
            line.split(":", 2) for line in os.fsdecode(proc_file.read_bytes()).splitlines() if line.count(":") >= 2
        ]
    except OSError:
        return []
    groups = {name: path for _, names, path in lines for name in names.split(",")}
    return [(root / name, Path(groups[name].lstrip("/"))) for name in ("", controller) if name in groups]


def directories(root: Path = ROOT, proc_file: Path = _PROC_FILE) -> tuple[Path, ...]:
    """Return where the memory files may be: this process's cgroup, then the root (often the same in a container)."""
    return tuple(
        directory for tree, group in _own_groups(root, proc_file, "memory") for directory in (tree / group, tree)
    )


def _enclosing_groups(root: Path, proc_file: Path, controller: str) -> set[Path]:
    """Return the directories of all cgroups that contain this process. The limits of each of them apply."""
    groups = _own_groups(root, proc_file, controller)
    return {
        root,
        root / controller,
        *(tree / ancestor for tree, group in groups for ancestor in (group, *group.parents)),
    }


def memory_groups(root: Path = ROOT, proc_file: Path = _PROC_FILE) -> list[Path]:
    """Return the directories of the memory cgroups that contain this process, the innermost first."""
    return [tree / level for tree, group in _own_groups(root, proc_file, "memory") for level in (group, *group.parents)]


class Memory(NamedTuple):
    """What a control group may use and what it uses, in bytes.

    Attributes:
        used: Without the page cache, which the kernel takes back before it kills.
    """

    limit: int
    used: int


def memory(cgroup_dirs: Sequence[Path] | None = None) -> Memory | None:
    """Return the tightest limit that applies here and how much of it is in use, or None if there is no limit."""
    tightest: Memory | None = None
    for directory in memory_groups() if cgroup_dirs is None else cgroup_dirs:
        for version, limit_file, usage_file in (
            (2, "memory.max", "memory.current"),
            (1, "memory.limit_in_bytes", "memory.usage_in_bytes"),
        ):
            try:
                limit_bytes = int((directory / limit_file).read_bytes())
                if not 0 < limit_bytes < (_NO_LIMIT if tightest is None else tightest.limit):
                    continue
                used = int((directory / usage_file).read_bytes())
                stats = dict(line.split() for line in (directory / "memory.stat").read_bytes().splitlines())
                cache = [int(stats[name]) for name in _RECLAIMABLE[version] if name in stats]
            except OSError, ValueError:  # no such file, or "max"
                continue
            if cache:  # otherwise the page cache would count as used, and workers would be killed for it
                tightest = Memory(limit_bytes, used - sum(cache))
    return tightest


def memory_limit_mb(root: Path, proc_file: Path = _PROC_FILE) -> int | None:
    """The tightest memory limit of this process in MiB, or None."""
    limits = []
    for directory in _enclosing_groups(root, proc_file, "memory"):
        for name in ("memory.max", "memory.limit_in_bytes"):
            with suppress(OSError, ValueError):  # the other cgroup version, or no limit ("max")
                limits.append(int((directory / name).read_bytes()))
    return min((limit // 2**20 for limit in limits if 0 < limit < _NO_LIMIT), default=None)


def oom_kills() -> int:
    """Return how many out-of-memory kills this process's control group has had; 0 if that cannot be read."""
    for directory in directories():
        for name in ("memory.events", "memory.oom_control"):  # of version 2, of version 1
            try:
                lines = (directory / name).read_text("utf-8").splitlines()
                return next((int(line.split()[1]) for line in lines if line.startswith("oom_kill ")), 0)
            except OSError, IndexError, ValueError:  # no such file here; the root may have one
                continue
    return 0


def cpu_limit(root: Path = ROOT, proc_file: Path = _PROC_FILE) -> float | None:
    """The tightest CPU quota of this process in cores, or None."""
    limits = []
    for directory in _enclosing_groups(root, proc_file, "cpu"):
        # cgroup version 2 has the quota in one file, version 1 in two.
        for names in (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us")):
            with suppress(OSError, ValueError):  # the other cgroup version, or no quota ("max")
                quota, period = map(int, b" ".join((directory / name).read_bytes() for name in names).split())
                if quota > 0 and period > 0:  # version 1 writes -1 if there is no quota
                    limits.append(quota / period)
    return min(limits, default=None)


def usable_cpus(root: Path = ROOT, proc_file: Path = _PROC_FILE) -> int:
    """How many processors this process may use, by its affinity mask and its `cpu_limit`, rounded up."""
    return math.ceil(min(os.process_cpu_count() or 1, cpu_limit(root, proc_file) or math.inf))

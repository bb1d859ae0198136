"""Reads the memory limit, memory usage and CPU quota of this process's cgroup.

    version 2   memory.max, memory.current, memory.stat, memory.events      one tree for everything
    version 1   memory.limit_in_bytes, memory.usage_in_bytes, ...           a tree for memory, beneath `memory/`

Always true: unreadable files are skipped, so a system without cgroups appears to have no limits.

Elsewhere: avoiding the kernel's OOM killer (parent/workers/memory_pressure.py).
"""

import math
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from supervisor.runtime.platform.machine import processors

ROOT: Final = Path("/sys/fs/cgroup")
_OWN: Final = Path("/proc/self/cgroup")
_NO_LIMIT: Final = 2**60
"""Version 1 writes a number near 2^63 if there is no limit."""
_RECLAIMABLE: Final = {
    2: (b"inactive_file", b"active_file", b"slab_reclaimable"),
    1: (b"total_inactive_file", b"total_active_file"),
}


def directories(root: Path = ROOT, own: Path = _OWN) -> tuple[Path, ...]:
    """Return where the memory files may be: this process's cgroup, then the root (often the same in a container)."""
    try:
        lines = [line.split(":", 2) for line in own.read_text("utf-8").splitlines()]
    except OSError:
        return ()
    trees = {"": root, "memory": root / "memory"}
    groups = {name: path for _, names, path in lines for name in names.split(",") if name in trees}
    return tuple(place for name in trees if name in groups for place in (trees[name] / groups[name][1:], trees[name]))


class Memory(NamedTuple):
    """What a control group may use and what it uses, in bytes.

    Attributes:
        used: Without the page cache, which the kernel takes back before it kills.
    """

    limit: int
    used: int


def memory(places: Sequence[Path] | None = None) -> Memory | None:
    """Return the limit that applies here and how much of it is in use, or None if there is no limit."""
    for place in directories() if places is None else places:
        for version, limit, current in (
            (2, "memory.max", "memory.current"),
            (1, "memory.limit_in_bytes", "memory.usage_in_bytes"),
        ):
            try:
                most = int((place / limit).read_bytes())
                if most >= _NO_LIMIT:
                    continue
                used = int((place / current).read_bytes())
                numbers = dict(line.split() for line in (place / "memory.stat").read_bytes().splitlines())
            except (OSError, ValueError):  # no such file, or "max"
                continue
            return Memory(most, used - sum(int(numbers.get(name, 0)) for name in _RECLAIMABLE[version]))
    return None


def memory_limit_mb(root: Path) -> int | None:
    """The memory limit of this container in MiB, or None."""
    for name in ("memory.max", "memory/memory.limit_in_bytes"):
        try:
            text = (root / name).read_text("utf-8").strip()
        except OSError:
            continue
        if text.isdigit() and int(text) < _NO_LIMIT:
            return int(text) // 2**20
    return None


def oom_kills() -> int:
    """Return how many out-of-memory kills this process's control group has had; 0 if that cannot be read."""
    for place in directories():
        for name in ("memory.events", "memory.oom_control"):  # of version 2, of version 1
            try:
                lines = (place / name).read_text("utf-8").splitlines()
                return next((int(line.split()[1]) for line in lines if line.startswith("oom_kill ")), 0)
            except (OSError, ValueError):  # no such file here; the root may have one
                continue
    return 0


def usable_cpus(root: Path = ROOT) -> int:
    """How many processors this process may use, by its affinity mask and its container's quota, rounded up.

    Args:
        root: The directory of the control groups.
    """
    count = processors()
    # cgroup version 2 has the quota in one file, version 1 in two.
    for names in (("cpu.max",), ("cpu/cpu.cfs_quota_us", "cpu/cpu.cfs_period_us")):
        try:
            quota, period = " ".join((root / name).read_text("utf-8") for name in names).split()
            if int(quota) > 0:  # version 1 writes -1 if there is no quota
                return max(1, min(count, math.ceil(int(quota) / int(period))))
        except (OSError, ValueError):  # the other cgroup version, or no quota ("max")
            continue
    return count

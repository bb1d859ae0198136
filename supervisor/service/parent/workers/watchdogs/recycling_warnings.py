"""Warns about limits on workers that make no sense. This is logged once, when the first worker is ready.

`max_rss_mb` limits how much a worker grows after its start. Data that handlers load at import is shared and does not
count. So no worker is past the limit at its start, but all workers may grow to their limits at the same time.
"""

import os
from typing import Final

from supervisor.core.runtime.platform import cgroup
from supervisor.core.settings import Settings

_MIB: Final = 2**20
_SHORTEST_AGE_S: Final = 10.0


def limit_warnings(settings: Settings, *, initial_rss: int, memory: int) -> list[str]:
    """Return one sentence for each limit that makes no sense. *initial_rss* and *memory* are in bytes."""
    warnings = []
    if settings.max_rss_mb is not None:
        peak_bytes = initial_rss + settings.processes * settings.max_rss_mb * _MIB
        if peak_bytes > memory:
            warnings.append(
                f"{settings.processes} workers that start with {initial_rss // _MIB} MiB and may each grow by "
                f"SUPERVISOR_MAX_RSS_MB={settings.max_rss_mb} MiB need {peak_bytes // _MIB} MiB, but there are only "
                f"{memory // _MIB} MiB: the kernel would kill a worker before it reaches its limit"
            )
    if settings.max_jobs is not None and settings.max_jobs < settings.concurrency:
        warnings.append(
            f"SUPERVISOR_MAX_JOBS={settings.max_jobs} is below SUPERVISOR_CONCURRENCY={settings.concurrency}: each "
            "worker is recycled before it has filled its slots once"
        )
    if settings.max_age_s is not None and settings.max_age_s < _SHORTEST_AGE_S:
        warnings.append(
            f"SUPERVISOR_MAX_AGE_S={settings.max_age_s:g} is shorter than {_SHORTEST_AGE_S:g} s: workers will be "
            "recycled almost constantly"
        )
    return warnings


def usable_memory_bytes() -> int:
    """Return how many bytes this supervisor may use: the limit of its cgroup, or the machine's memory."""
    machine_bytes = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    cgroup_memory = cgroup.memory()
    return machine_bytes if cgroup_memory is None else min(machine_bytes, cgroup_memory.limit)

"""Information about the machine: its boot id, file systems, and time spent suspended."""

import os
import sys
import time
from pathlib import Path
from typing import Final

_MIN_JUMP_S: Final = 0.1


def boot_id() -> str:
    """Return a text that changes with each start of the machine; "" if it is unknown."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    except OSError:
        return ""


def file_system(path: Path) -> str:
    """The type of the file system of *path*, as the kernel names it; "" if it is unknown."""
    real_path = os.path.realpath(path)
    longest_match, fs_type = -1, ""
    try:
        lines = Path("/proc/self/mountinfo").read_text(encoding="utf-8", errors="surrogateescape").splitlines()
    except OSError:
        return ""
    for line in lines:
        mount, _, kind = line.partition(" - ")
        if len(mount.split()) < 5 or not kind.split():
            continue
        mount_point = mount.split()[4].encode("utf-8", "surrogateescape").decode("unicode_escape")
        inside = mount_point == "/" or real_path == mount_point or real_path.startswith(f"{mount_point}/")
        # If two are mounted on one directory, the later one covers the other.
        if inside and len(mount_point) >= longest_match:
            longest_match, fs_type = len(mount_point), kind.split()[0]
    return fs_type


class Suspensions:
    """Measures how long the machine was suspended. The monotonic clock stops during a suspension, on macOS too.

    On Linux, CLOCK_BOOTTIME keeps running. Elsewhere, every forward jump of the wall clock counts, even a manual one.
    """

    def __init__(self) -> None:
        self._boot_clock: int | None = getattr(time, "CLOCK_BOOTTIME", None) if sys.platform == "linux" else None
        self._wall_offset_s = time.time() - time.monotonic()
        self._jumped_s = 0.0

    def total_s(self) -> float:
        """Return a number of seconds that grows by the length of each suspension."""
        if self._boot_clock is not None:
            return time.clock_gettime(self._boot_clock) - time.monotonic()
        old_offset_s, self._wall_offset_s = self._wall_offset_s, time.time() - time.monotonic()
        if self._wall_offset_s - old_offset_s > _MIN_JUMP_S:
            self._jumped_s += self._wall_offset_s - old_offset_s
        return self._jumped_s

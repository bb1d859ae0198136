"""Reads what sorts of memory another process has.

Always true: a figure that the system does not give is 0, as is every figure of a process that has exited.
"""

import os
from collections.abc import Iterator, Set
from pathlib import Path

type Segment = tuple[bytes, bytes]
"""The device and the inode behind a mapping."""


def anonymous_bytes(pid: int) -> int:
    """Return the resident memory without shared memory and mapped files, whose pages the kernel can reclaim."""
    try:
        _, resident, mapped, *_ = map(int, _read(pid, "statm").split())
    except ValueError:
        return 0
    if resident and not mapped:  # gVisor does not count mapped pages
        return sum(size for (_, inode), size in _mappings(pid) if inode == b"0")
    return (resident - mapped) * os.sysconf("SC_PAGE_SIZE")


def private_bytes(pid: int) -> int:
    """Return the memory that a process has written and shares with no other. This reads all its page tables.

    If the kernel does not tell, it is `anonymous_bytes`.
    """
    dirty_bytes = _field(pid, "smaps_rollup", b"Private_Dirty:")
    return anonymous_bytes(pid) if dirty_bytes is None else min(dirty_bytes, anonymous_bytes(pid))


def inherited_bytes(pid: int) -> int:
    """Return the written memory that a process shares with others, as after a fork. This reads all its page tables."""
    return _field(pid, "smaps_rollup", b"Shared_Dirty:") or 0


def shared_segments(pid: int) -> frozenset[Segment]:
    """Return what a process has mapped as shared and writable."""
    lines = [line.split() for line in _read(pid, "maps").splitlines() if b" rw-s " in line]
    return frozenset((fields[3], fields[4]) for fields in lines if len(fields) > 4)


def shared_bytes(pid: int, segments: Set[Segment] = frozenset()) -> int:
    """Return the resident shared memory in *segments*. Unless there are none, this reads all page tables."""
    if not segments or not (in_memory := _field(pid, "status", b"RssShmem:")):  # the others are ordinary files
        return 0
    return min(in_memory, sum(size for segment, size in _mappings(pid) if segment in segments))


def _mappings(pid: int) -> Iterator[tuple[Segment, int]]:
    """The segment and the resident bytes of each mapping."""
    segment = b"", b""
    for line in _read(pid, "smaps").splitlines():
        match line.split():
            case [b"Rss:", size, _] if size.isdigit():
                yield segment, int(size) * 1024
            case [first, _, _, device, inode, *_] if not first.endswith(b":"):
                segment = device, inode
            case _:
                pass


def _field(pid: int, file: str, name: bytes) -> int | None:
    for line in _read(pid, file).splitlines():
        if line.startswith(name) and (size := line.removeprefix(name).removesuffix(b"kB").strip()).isdigit():
            return int(size) * 1024
    return None


def _read(pid: int, file: str) -> bytes:
    try:
        return Path(f"/proc/{pid}/{file}").read_bytes()
    except OSError:
        return b""

"""Reads what sorts of memory another process has.

Always true: a figure that the system does not give is 0, as is every figure of a process that has exited.
"""

import os
from collections.abc import Iterator
from pathlib import Path


def anonymous_bytes(pid: int) -> int:
    """Return the resident memory without shared memory and mapped files, whose pages the kernel can reclaim."""
    try:
        _, resident, mapped, *_ = map(int, _read(pid, "statm").split())
    except ValueError:
        return 0
    if resident and not mapped:  # gVisor does not count mapped pages
        return sum(size for inode, size in _mappings(pid) if inode == b"0")
    return (resident - mapped) * os.sysconf("SC_PAGE_SIZE")


def private_bytes(pid: int) -> int:
    """Return the memory that a process has written and shares with no other. This reads all its page tables.

    If the kernel does not tell, it is `anonymous_bytes`.
    """
    written = _field(pid, "smaps_rollup", b"Private_Dirty:")
    return anonymous_bytes(pid) if written is None else min(written, anonymous_bytes(pid))


def inherited_bytes(pid: int) -> int:
    """Return the written memory that a process shares with others, as after a fork. This reads all its page tables."""
    return _field(pid, "smaps_rollup", b"Shared_Dirty:") or 0


def shared_bytes(pid: int) -> int:
    """Return the resident shared memory, up to the size of the mappings through which the process can write it."""
    writable = 0
    for line in _read(pid, "maps").splitlines():
        addresses, _, rest = line.partition(b" ")
        if rest.startswith(b"rw-s"):
            first, _, end = addresses.partition(b"-")
            writable += int(end, 16) - int(first, 16)
    return min(writable, _field(pid, "status", b"RssShmem:") or 0)


def _mappings(pid: int) -> Iterator[tuple[bytes, int]]:
    """The inode and the resident bytes of each mapping."""
    inode = b""
    for line in _read(pid, "smaps").splitlines():
        match line.split():
            case [b"Rss:", size, _] if size.isdigit():
                yield inode, int(size) * 1024
            case [first, _, _, _, number, *_] if not first.endswith(b":"):
                inode = number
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

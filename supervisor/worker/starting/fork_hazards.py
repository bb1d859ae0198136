"""Finds what an import has left open and what a fork would break.

    before = BeforeImport.take()    before the handlers are imported
    found = hazards(before)         after the import

A fork copies only the memory of a process. Two processes that share a connection read each other's answers. A thread
exists only in the process that started it. An event loop's descriptors, a file's position and a child process also
belong to one process. So `hazards` finds the descriptors, threads and child processes that the import has added.

It leaves out what processes can share: files that are only written, a socket that gets no answer (syslog), threads that
a library itself ends before each fork (OpenBLAS), and the helper process of `multiprocessing`.

Always true: what the import has closed again is not found, even if closing takes a moment. A check changes nothing that
is open: no file position, no lock, no connection.

Elsewhere: what happens then (preload.py, parent/workers/fork_server.py).
"""

from __future__ import annotations

import ast
import contextlib
import gc
import os
import re
import socket
import stat
import sys
import threading
import time
import types
import warnings
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum
from multiprocessing import resource_tracker
from typing import Any, Final

from supervisor.runtime.platform import processes, this_process

SETTLE_S: Final = 1.0
"""How long closing may take before something counts as open."""
_MOST_OBJECTS: Final = 300_000
_MOST_SHOWN: Final = 20
_MEMORY_DEVICES: Final = 1  # major numbers: null, zero, random
_TERMINALS: Final = frozenset({4, 5, *range(128, 144)})
_LIBRARIES: Final = re.compile(r"/(site|dist)-packages/|/lib/python3\.\d+/")


class HazardRole(Enum):
    """How a hazard counts when `needs_one_process` decides."""

    CLIENT = "client"  # each process needs its own
    SERVER = "server"  # a listening address: only one process can have it
    PART = "part"  # a part of a client, a server or something else: a thread, an event loop


@dataclass(frozen=True, slots=True)
class Hazard:
    """One thing that is open. `key` identifies it: ("fd", 7), ("thread", ident) or ("pid", 812)."""

    what: str
    role: HazardRole
    key: tuple[str, int]
    place: str = ""


@dataclass(frozen=True, slots=True)
class BeforeImport:
    """The descriptors, threads, child processes and modules before the import."""

    files: dict[int, str]
    tasks: frozenset[int]
    children: frozenset[int]
    modules: frozenset[str] = field(repr=False)

    @classmethod
    def take(cls) -> BeforeImport:
        """The state of this process now."""
        return cls(
            _files(), frozenset(this_process.threads()), frozenset(this_process.children()), frozenset(sys.modules)
        )


def hazards(before: BeforeImport) -> list[Hazard]:
    """What was opened after *before* and would break in a fork, with its place in the code if that is known."""
    deadline = time.monotonic() + SETTLE_S
    while True:
        found = [*_open_files(before), *_threads(before), *_child_processes(before)]
        if not found or time.monotonic() > deadline:
            break
        gc.collect()  # this closes objects that are no longer referenced
        time.sleep(0.05)
    return _with_places(found, before) if found else _native_threads(before)


def needs_one_process(found: Iterable[Hazard]) -> bool:
    """Whether the import has started a server and no clients: a second import would find its address in use."""
    roles = {one.role for one in found}
    return HazardRole.SERVER in roles and HazardRole.CLIENT not in roles


def of_library(file: str) -> bool:
    """Whether *file* is code of Python or of an installed package."""
    return _LIBRARIES.search(file) is not None


def described(found: Iterable[Hazard]) -> list[str]:
    """One line for each place in the code, with everything that was opened there."""
    places: dict[str, Counter[str]] = {}
    for one in found:
        places.setdefault(one.place, Counter())[one.what] += 1
    lines = []
    for place, whats in places.items():
        opened = ", ".join(what if count == 1 else f"{count} x {what}" for what, count in whats.items())
        lines.append(f"{place}: {opened}" if place else opened)
    return lines if len(lines) <= _MOST_SHOWN else [*lines[:_MOST_SHOWN], f"and {len(lines) - _MOST_SHOWN} more"]


# ---- descriptors


def _files() -> dict[int, str]:
    return {fd: target for fd in this_process.descriptors() if (target := this_process.path_of(fd))}


def _open_files(before: BeforeImport) -> Iterator[Hazard]:
    now = _files()
    mapped = this_process.mapped_files()
    helper = getattr(resource_tracker._resource_tracker, "_fd", None)
    for fd, target in now.items():
        if before.files.get(fd) == target or fd == helper:
            continue
        with contextlib.suppress(OSError):  # closed meanwhile
            kind = _kind(fd, target, mapped)
            if kind is not None:
                yield Hazard(kind[0], kind[1], ("fd", fd))


def _kind(fd: int, target: str, mapped: frozenset[str]) -> tuple[str, HazardRole] | None:
    """What a descriptor is, in words, with its role; None if processes can share it."""
    status = os.fstat(fd)
    if stat.S_ISSOCK(status.st_mode):
        return _socket(fd)
    if stat.S_ISFIFO(status.st_mode):
        return "pipe", HazardRole.PART
    if stat.S_ISREG(status.st_mode):
        return _regular(fd, target, mapped)
    if stat.S_ISCHR(status.st_mode):
        known = os.major(status.st_rdev) == _MEMORY_DEVICES or os.major(status.st_rdev) in _TERMINALS
        return None if known else (f"device {target}", HazardRole.CLIENT)
    if target.startswith("anon_inode:"):
        name = target.removeprefix("anon_inode:").strip("[]")
        return ("event loop (epoll)" if name == "eventpoll" else f"{name} descriptor"), HazardRole.PART
    return None  # a directory, a block device: nothing is read from its position


def _regular(fd: int, target: str, mapped: frozenset[str]) -> tuple[str, HazardRole] | None:
    """A regular file is a hazard if it is read: all processes that share it also share its position."""
    flags = this_process.flags_of(fd)
    if flags & os.O_APPEND or flags & os.O_ACCMODE == os.O_WRONLY:
        return None
    deleted = target.endswith(" (deleted)")
    if target in mapped and (deleted or flags & os.O_ACCMODE == os.O_RDONLY):
        return None  # it is read through mmap, which has no position
    head = os.pread(fd, 16, 0)
    # An sqlite database that has no tables yet is an empty file.
    sqlite = head == b"SQLite format 3\0" or (not head and any(target in _databases(one) for one in gc.get_objects()))
    return f"{'sqlite database' if sqlite else 'file'} {target}", HazardRole.CLIENT


def _socket(fd: int) -> tuple[str, HazardRole] | None:
    with socket.socket(fileno=os.dup(fd)) as one:
        family, kind = one.family, one.type
        local = _address(one.getsockname)
        peer = _address(one.getpeername)
        if kind != socket.SOCK_DGRAM and one.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            return f"server at {local}", HazardRole.SERVER
    if family == socket.AF_UNIX:
        if kind == socket.SOCK_DGRAM and peer and not local:
            return None  # it has no address for an answer: syslog
        return (f"unix connection to {peer}", HazardRole.CLIENT) if peer else ("socket pair", HazardRole.PART)
    if family in (socket.AF_INET, socket.AF_INET6):
        word = "UDP" if kind == socket.SOCK_DGRAM else "TCP"
        return (f"{word} connection to {peer}" if peer else f"{word} socket"), HazardRole.CLIENT
    return f"socket ({getattr(family, 'name', family)})", HazardRole.CLIENT


def _address(ask: Callable[[], Any]) -> str:
    try:
        address = ask()
    except OSError:  # not connected
        return ""
    if isinstance(address, tuple) and len(address) >= 2:
        host = f"[{address[0]}]" if ":" in str(address[0]) else address[0]
        return f"{host}:{address[1]}"
    return os.fsdecode(address) if isinstance(address, (bytes, str)) else str(address)


# ---- threads and processes


def _threads(before: BeforeImport) -> Iterator[Hazard]:
    for thread in threading.enumerate():
        if thread.native_id not in before.tasks and thread is not threading.main_thread():
            yield Hazard(f"thread {thread.name}", HazardRole.PART, ("thread", thread.ident or 0), _function(thread))


def _function(thread: threading.Thread) -> str:
    """The place of the function that *thread* runs; empty if it is a library's."""
    code = getattr(getattr(thread, "_target", None), "__code__", None)
    if code is None or of_library(code.co_filename):
        return ""
    return f"{code.co_filename}:{code.co_firstlineno} ({code.co_name})"


def _native_threads(before: BeforeImport) -> list[Hazard]:
    """Threads that Python does not know. Numeric libraries end theirs before each fork, so fork once and look again."""
    if set(this_process.threads()) <= before.tasks:
        return []
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # Python warns about a fork with threads
        child = os.fork()
    if child == 0:
        os._exit(0)
    os.waitpid(child, 0)
    found = []
    for task in set(this_process.threads()) - before.tasks:
        name = this_process.thread_name(task)
        if name not in (None, "jemalloc_bg_thd"):  # jemalloc starts it again after a fork
            found.append(Hazard(f"thread {name} of a library", HazardRole.PART, ("thread", task)))
    return found


def _child_processes(before: BeforeImport) -> Iterator[Hazard]:
    helper = getattr(resource_tracker._resource_tracker, "_pid", None)
    for pid in this_process.children():
        if pid in before.children or pid == helper:
            continue
        if (status := processes.status(pid)) and not status.ended:
            yield Hazard(f"process {pid} ({status.name})", HazardRole.CLIENT, ("pid", pid))


# ---- places in the code


def _with_places(found: list[Hazard], before: BeforeImport) -> list[Hazard]:
    """*found*, with the name of the module variable that leads to each."""
    wanted = {one.key for one in found if not one.place}
    files = {target: fd for fd, target in _files().items()}
    places: dict[tuple[str, int], str] = {}
    seen: set[int] = set()
    for module, name, value in _globals(before):
        place = ""
        for key in _held(value, files, seen):
            if key in wanted and key not in places:
                place = place or _place(module, name, value)
                places[key] = place
        if len(seen) > _MOST_OBJECTS or len(places) == len(wanted):
            break
    return [Hazard(one.what, one.role, one.key, one.place or places.get(one.key, "")) for one in found]


def _globals(before: BeforeImport) -> Iterator[tuple[types.ModuleType, str, object]]:
    """The variables of the modules that the import has loaded: those of the user's own modules first."""
    fresh = [module for name, module in list(sys.modules.items()) if name not in before.modules]
    modules = [module for module in fresh if getattr(module, "__file__", None)]
    for module in sorted(modules, key=lambda module: of_library(str(module.__file__))):
        for name, value in list(vars(module).items()):
            if not name.startswith("__"):
                yield module, name, value


_NOT_SEARCHED: Final = (type, types.ModuleType, types.FunctionType, types.CodeType, types.FrameType, str, bytes, int)


def _held(root: object, files: Mapping[str, int], seen: set[int]) -> Iterator[tuple[str, int]]:
    """The keys of the descriptors, threads and processes to which *root* refers, the nearest first."""
    queue = deque([root])
    while queue and len(seen) <= _MOST_OBJECTS:
        one = queue.popleft()
        if id(one) in seen or issubclass(type(one), _NOT_SEARCHED):
            continue
        seen.add(id(one))
        yield from _keys(one, files)
        queue.extend(gc.get_referents(one))


def _keys(one: Any, files: Mapping[str, int]) -> Iterator[tuple[str, int]]:
    """The keys that the object itself holds. This checks its type, because using a lazy object would create it."""
    if issubclass(type(one), threading.Thread):
        yield "thread", one.ident or 0
    elif databases := _databases(one):
        for path in databases:
            yield "fd", files.get(path, -1)
    elif type(one).__name__ == "Popen" and isinstance(pid := getattr(one, "pid", None), int):
        yield "pid", pid
    elif callable(getattr(type(one), "fileno", None)) and type(one).__name__ != "SpooledTemporaryFile":
        with contextlib.suppress(Exception):  # it is closed, or has another kind of fileno: it holds nothing
            yield "fd", int(one.fileno())


def _databases(one: Any) -> list[str]:
    """The files of an sqlite connection; empty for any other object."""
    sqlite = sys.modules.get("sqlite3")
    if sqlite is not None and issubclass(type(one), sqlite.Connection):
        with contextlib.suppress(sqlite.Error):  # it is closed, or belongs to another thread
            return [os.path.realpath(row[2]) for row in one.execute("pragma database_list") if row[2]]
    return []


def _place(module: types.ModuleType, name: str, value: object) -> str:
    """The variable *name* as a place in the code: `shop.jobs.pool (ConnectionPool, /app/shop/jobs.py:12)`."""
    path = str(module.__file__)
    line = ""
    with contextlib.suppress(OSError, SyntaxError, ValueError), open(path, "rb") as file:  # a compiled module
        for node in ast.walk(ast.parse(file.read())):
            targets = node.targets if isinstance(node, ast.Assign) else [getattr(node, "target", None)]
            made = not isinstance(getattr(node, "value", None), ast.Constant)  # not `pool = None`
            if made and any(isinstance(target, ast.Name) and target.id == name for target in targets):
                line = f":{node.lineno}"  # type: ignore[attr-defined]
                break
    return f"{module.__name__}.{name} ({type(value).__name__}, {path}{line})"

"""`supervisor run --reload`: runs the service again when its source files change.

    a .py file changes --the handlers can be imported--> the service drains, and another one starts
                       '-- they cannot --> the log has the traceback, and the service goes on as it is

The service is a process of its own (attached/service_process.py), so it starts with nothing of the old code.
The current directory and the places of the handlers are watched, except virtual environments and hidden directories.

Always true: an error in the handlers never ends this command. It waits for the next change, even at its start.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from enum import Enum
from importlib.machinery import PathFinder
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from supervisor.attached.service_process import AttachedProcess, ServiceSpec
from supervisor.cli.kinds import import_problem
from supervisor.errors import HandlersFailed
from supervisor.runtime import exit_codes
from supervisor.runtime.log import get_logger

if TYPE_CHECKING:
    from supervisor.settings import Settings

_LOOK_EVERY_S: Final = 0.3
_SHARE: Final = 5  # the scans take a fifth of the time at most, however many files there are
_NAMED: Final = 5
_STOP: Final = b"stop"
_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)

log = get_logger("reload")


class _Event(Enum):
    STOP = "a signal"
    CHANGE = "the handlers have changed, and can be imported"
    MISTAKE = "they have changed, and cannot be imported"


def run_reloading(settings: Settings, database_url: str) -> int:
    """Run the service until a signal stops it or it ends by itself. Returns its exit code."""
    events, wanted = Pipe(duplex=False)
    service = _Service(ServiceSpec(settings, database_url, os.getcwd()), events)

    def stop(*_: object) -> None:
        wanted.send_bytes(_STOP)

    before = [(number, signal.signal(number, stop)) for number in _SIGNALS]
    threading.Thread(target=_watch, args=(places(settings.modules), wanted), name="files", daemon=True).start()
    try:
        return service.run()
    finally:
        for number, handler in before:
            signal.signal(number, handler)


class _Service:
    """The service that runs now, or none if its handlers cannot be imported."""

    def __init__(self, spec: ServiceSpec, events: Connection) -> None:
        self._spec = spec
        self._events = events

    def run(self) -> int:
        while True:
            process = AttachedProcess(self._spec, self._events)
            try:
                code = self._serve(process)
            except HandlersFailed:  # the service has logged the traceback
                log.warning("reload.waiting", reason="the handlers cannot be imported", did="waiting for a change")
                while (event := self._next()) is _Event.MISTAKE:
                    pass
                code = exit_codes.CONFIG if event is _Event.STOP else None
            if code is not None:
                return code

    def _serve(self, process: AttachedProcess) -> int | None:
        """Let *process* run. Returns its exit code, or None if it has ended for a change."""
        ready = False
        while True:
            ready = ready or process.ready(None)
            if ready and process.until_gone():
                return process.wait()
            match self._next():
                case _Event.STOP:
                    return self._end(process)
                case _Event.CHANGE:
                    process.stop()
                    return None

    def _next(self) -> _Event:
        """Wait for the next event."""
        text = self._events.recv_bytes()
        if text == _STOP:
            return _Event.STOP
        log.info("reload.changed", files=text.decode())
        problem = import_problem(self._spec.settings.modules)
        if not problem:
            return _Event.CHANGE
        log.error("reload.refused", reason="the handlers cannot be imported", traceback=problem, did="changed nothing")
        return _Event.MISTAKE

    def _end(self, process: AttachedProcess) -> int:
        """Stop *process*. Another signal ends its wait for running jobs."""

        def hurry() -> None:
            while self._events.recv_bytes() != _STOP:
                pass
            process.hurry()

        threading.Thread(target=hurry, name="hurry", daemon=True).start()
        return process.stop()


def places(modules: tuple[str, ...]) -> list[Path]:
    """The directories and files to watch: the current directory, and where the handlers are."""
    found = {Path.cwd()}
    for module in modules:
        module = module.removeprefix("celery:").partition(":")[0]
        spec = PathFinder.find_spec(module.partition(".")[0], [os.getcwd(), *sys.path])  # imports nothing
        if spec is not None and not any(place in Path(spec.origin or "").parents for place in found):
            found.update(map(Path, spec.submodule_search_locations or ([spec.origin] if spec.origin else [])))
    return sorted(found)


def _watch(watched: list[Path], changed: Any) -> None:
    seen = dict(sources(watched))
    while True:
        began = time.monotonic()
        now = dict(sources(watched))
        if now != seen:
            names = sorted({path for path, _ in set(now.items()) ^ set(seen.items())})
            more = f" and {len(names) - _NAMED} more" if len(names) > _NAMED else ""
            changed.send_bytes((", ".join(map(os.path.relpath, names[:_NAMED])) + more).encode())
            seen = now
        time.sleep(max(_LOOK_EVERY_S, _SHARE * (time.monotonic() - began)))


def sources(watched: list[Path]) -> Iterator[tuple[str, tuple[int, int]]]:
    """Each Python file, with what changes when it is written. Hidden directories and environments are left out."""
    for place in watched:
        if place.is_file():
            yield from _source(str(place))
        for folder, folders, names in os.walk(place):
            folders[:] = [
                name
                for name in folders
                if name[0] != "."
                and name not in ("__pycache__", "node_modules", "site-packages")
                and not os.path.exists(os.path.join(folder, name, "pyvenv.cfg"))
            ]
            for name in names:
                if name.endswith(".py"):
                    yield from _source(os.path.join(folder, name))


def _source(path: str) -> Iterator[tuple[str, tuple[int, int]]]:
    try:
        found = os.stat(path)
    except OSError:  # deleted meanwhile
        return
    yield path, (found.st_mtime_ns, found.st_size)

"""`supervisor run --reload`: runs the service again when its source files change.

    a .py file changes --the handlers can be imported--> the service drains, and another one starts
                       '-- they cannot --> the log has the traceback, and the service goes on as it is

The service is a process of its own (service/attached/service_process.py), so it starts with nothing of the old code.
The current directory and the places of the handlers are watched, except virtual environments and hidden directories.

Always true: an error in the handlers never ends this command. It waits for the next change, even at its start.
"""

import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from enum import Enum
from importlib.machinery import PathFinder
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import Any, Final

from supervisor.core.runtime import exit_codes
from supervisor.core.runtime.formatting import first_few
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.stop_signals import StopSignals
from supervisor.errors import HandlersFailed
from supervisor.service.attached.service_process import AttachedProcess, ServiceSpec
from supervisor.tools.cli.kinds import import_problem
lazy from supervisor.core.settings import Settings

_SCAN_INTERVAL_S: Final = 0.3
_SLEEP_TO_SCAN_RATIO: Final = 5  # the scans take a fifth of the time at most, however many files there are
_MAX_NAMES_SHOWN: Final = 5
_STOP: Final = b"stop"
_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)

template_folders: Final[set[Path]] = set()
"""Folders in which every file is watched, not only Python files. `manage.py supervisor` adds those of its project."""

log = get_logger("reload")


class _Event(Enum):
    STOP = "a signal"
    CHANGE = "the handlers have changed, and can be imported"
    IMPORT_ERROR = "they have changed, and cannot be imported"


def run_reloading(settings: Settings, database_url: str) -> int:
    """Run the service until a signal stops it or it ends by itself. Returns its exit code."""
    events, event_writer = Pipe(duplex=False)
    service = _Service(ServiceSpec(settings, database_url, os.getcwd()), events)

    signals, is_first = StopSignals(), True

    def stop(signum: int, _frame: object) -> None:
        nonlocal is_first
        if signals.note_signal(signum) or is_first:
            is_first = False
            event_writer.send_bytes(_STOP)

    previous_handlers = [(signum, signal.signal(signum, stop)) for signum in _SIGNALS]
    threading.Thread(
        target=_watch, args=(watched_roots(settings.modules), event_writer), name="files", daemon=True
    ).start()
    try:
        return service.run()
    finally:
        for signum, handler in previous_handlers:
            signal.signal(signum, handler)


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
                while (event := self._next_event()) is _Event.IMPORT_ERROR:
                    pass
                code = exit_codes.CONFIG if event is _Event.STOP else None
            if code is not None:
                return code

    def _serve(self, process: AttachedProcess) -> int | None:
        """Let *process* run. Returns its exit code, or None if it has ended for a change."""
        ready = False
        while True:
            ready = ready or process.wait_until_ready(None)
            if ready and process.wait_until_exited():
                return process.wait()
            match self._next_event():
                case _Event.STOP:
                    return self._stop_process(process)
                case _Event.CHANGE:
                    return self._stop_for_change(process)

    def _stop_for_change(self, process: AttachedProcess) -> int | None:
        """Stop *process*, which may wait long for a job that cannot be repeated. Returns as `_serve` does."""
        process.begin_drain()
        while not process.wait_until_exited():
            if self._events.recv_bytes() == _STOP:
                return self._stop_process(process)
        process.wait()
        return None

    def _next_event(self) -> _Event:
        text = self._events.recv_bytes()
        if text == _STOP:
            return _Event.STOP
        log.info("reload.changed", files=text.decode())
        problem = import_problem(self._spec.settings.modules)
        if not problem:
            return _Event.CHANGE
        log.error("reload.refused", reason="the handlers cannot be imported", traceback=problem, did="changed nothing")
        return _Event.IMPORT_ERROR

    def _stop_process(self, process: AttachedProcess) -> int:
        """Stop *process*. A second SIGINT ends its wait for running jobs."""

        def cut_drain_short() -> None:
            while self._events.recv_bytes() != _STOP:
                pass
            process.cut_drain_short()

        threading.Thread(target=cut_drain_short, name="hurry", daemon=True).start()
        return process.stop()


def watched_roots(modules: tuple[str, ...]) -> list[Path]:
    """The directories and files to watch: the current directory, and where the handlers are."""
    roots = {Path.cwd()}
    for module in modules:
        module = module.removeprefix("celery:").partition(":")[0]
        spec = PathFinder.find_spec(module.partition(".")[0], [os.getcwd(), *sys.path])  # imports nothing
        if spec is not None and not any(root in Path(spec.origin or "").parents for root in roots):
            roots.update(map(Path, spec.submodule_search_locations or ([spec.origin] if spec.origin else [])))
    return sorted(roots)


def _watch(roots: list[Path], event_writer: Any) -> None:
    previous = _scan(roots)
    while True:
        started_at = time.monotonic()
        current = _scan(roots)
        if current != previous:
            names = sorted({path for path, _ in set(current.items()) ^ set(previous.items())})
            event_writer.send_bytes(first_few(map(os.path.relpath, names), _MAX_NAMES_SHOWN).encode())
            previous = current
        time.sleep(max(_SCAN_INTERVAL_S, _SLEEP_TO_SCAN_RATIO * (time.monotonic() - started_at)))


def _scan(roots: list[Path]) -> dict[str, tuple[int, int]]:
    return dict([*source_files(roots), *source_files(sorted(template_folders), _is_template)])


def _is_python(name: str) -> bool:
    return name.endswith(".py")


def _is_template(name: str) -> bool:
    return not (name.startswith((".", "#")) or name.endswith("~"))  # editors write these while you type


def source_files(
    roots: list[Path], is_watched: Callable[[str], bool] = _is_python
) -> Iterator[tuple[str, tuple[int, int]]]:
    """Each watched file, with what changes when it is written. Hidden directories and environments are left out."""
    for root in roots:
        if root.is_file():
            yield from _stat_source(str(root))
        for folder, folders, names in os.walk(root):
            folders[:] = [
                name
                for name in folders
                if name[0] != "."
                and name not in ("__pycache__", "node_modules", "site-packages")
                and not os.path.exists(os.path.join(folder, name, "pyvenv.cfg"))
            ]
            for name in names:
                if is_watched(name):
                    yield from _stat_source(os.path.join(folder, name))


def _stat_source(path: str) -> Iterator[tuple[str, tuple[int, int]]]:
    try:
        stat = os.stat(path)
    except OSError:  # deleted meanwhile
        return
    yield path, (stat.st_mtime_ns, stat.st_size)

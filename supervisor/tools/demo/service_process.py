"""Runs the demo's service: `python -m supervisor run` as a subprocess, whose log is read as JSON events.

Always true: when `close` returns, none of its processes is left.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import deque
from collections.abc import Mapping
from typing import Any

from supervisor.core.runtime.package import shipped_files_dir
from supervisor.errors import SupervisorError

_LAST_LINES = 15
_LATE_RENEWAL_EVENTS = ("lease.fencing", "session.closed")


class DemoFailed(SupervisorError):
    """The demo could not continue. The text says what it waited for, with the last warnings of the service's log."""


class DemoService:
    """A running service. *settings* become its environment variables."""

    def __init__(self, settings: Mapping[str, object]) -> None:
        self._run_dir = tempfile.TemporaryDirectory(prefix="supervisor-demo-")
        self._lines: deque[str] = deque(maxlen=500)
        self._worker_pids: dict[int, int] = {}
        self._ready_times: dict[int, list[float]] = {}
        self._ready = threading.Event()
        self.stalled = False
        """Whether a lease was not renewed in time, so that the service rightly gave up running jobs."""
        self.renewed_late = False
        """Whether a renewal has failed or come late. That explains a timeout, but no wrong count."""
        inherited_env = {key: value for key, value in os.environ.items() if not key.startswith("SUPERVISOR_")}
        settings_env = {f"SUPERVISOR_{key.upper()}": str(value) for key, value in settings.items()}
        settings_env["SUPERVISOR_RUN_DIR"] = self._run_dir.name
        self._process = subprocess.Popen(
            [sys.executable, "-m", "pg_supervisor", "run"],
            cwd=shipped_files_dir(),  # handlers/lab.py is there
            env={**inherited_env, **settings_env},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            start_new_session=True,  # ^C reaches only the demo, which then stops the service
        )
        self._reader = threading.Thread(target=self._read_log, name="service log", daemon=True)
        self._reader.start()

    # ---- start and stop

    def terminate(self) -> None:
        """Send SIGTERM to the parent."""
        self._process.send_signal(signal.SIGTERM)

    @property
    def exit_code(self) -> int | None:
        """The parent's exit code; None while it runs."""
        return self._process.poll()

    def kill_worker(self, number: int) -> int:
        """Kill the worker *number* with SIGKILL, and return its pid."""
        pid = self._worker_pids[number]
        os.kill(pid, signal.SIGKILL)
        return pid

    def close(self) -> None:
        """End all processes of the service."""
        if self._process.poll() is None:
            self._process.terminate()
            try:
                self._process.wait(5)
            except subprocess.TimeoutExpired:
                self._process.kill()
                self._process.wait(5)
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._reader.join(2)
        self._run_dir.cleanup()

    # ---- what its log says

    @property
    def ready(self) -> bool:
        """Whether all workers are ready."""
        return self._ready.is_set()

    def ready_after_s(self, number: int, since: float) -> float | None:
        """Seconds from *since* (monotonic) until a worker with this number was ready. None if none was."""
        return next((ready_at - since for ready_at in self._ready_times.get(number, []) if ready_at > since), None)

    def recent_warnings(self) -> str:
        """The last warnings and errors of the log, for the text of an error."""
        messages = []
        for line in list(self._lines)[-_LAST_LINES:]:
            try:
                event: dict[str, Any] = json.loads(line)
            except ValueError:
                messages.append(line)
                continue
            if event.get("level") in ("warning", "error"):
                messages.append(f"{event.get('event')}: {event.get('reason') or event.get('error') or ''}".strip(": "))
        return "; ".join(messages) or "its log has no warnings"

    def _read_log(self) -> None:
        stream = self._process.stderr
        if stream is None:
            return
        for raw in stream:
            line = raw.decode(errors="replace").strip()
            self._lines.append(line)
            try:
                event = json.loads(line)
            except ValueError:
                continue
            if not isinstance(event, dict):
                continue
            if event.get("event") == "worker.ready":
                number = int(event["slot"])
                self._worker_pids[number] = int(event["pid"])
                self._ready_times.setdefault(number, []).append(time.monotonic())
            elif event.get("event") == "supervisor.ready":
                self._ready.set()
            elif event.get("event") in _LATE_RENEWAL_EVENTS:
                self.stalled = self.renewed_late = True
            elif event.get("event") == "lease.renewal_failed":
                self.renewed_late = True

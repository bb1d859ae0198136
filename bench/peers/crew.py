"""A peer's processes as the bench sees them."""

import json
import subprocess
import threading
import time
from types import TracebackType
from typing import IO, Any, Final, Self

from bench.peers.env import ROOT, Installed
from bench.tools import machine

_READY_S: Final = 60.0
_COMMAND_S: Final = 300.0


def run_command(
    peer: Installed, command: str, url: str, *words: object, env: dict[str, str] | None = None
) -> dict[str, Any]:
    """Run one of a peer's commands and return its answer.

    Raises:
        RuntimeError: it failed.
    """
    done = subprocess.run(
        [*peer.command, command, url, *map(str, words)],
        cwd=ROOT, env=peer.env | (env or {}), capture_output=True, text=True, timeout=_COMMAND_S, check=False,
    )  # fmt: skip
    if done.returncode != 0:
        raise RuntimeError(f"{peer.peer.name} {command} failed: {(done.stderr or done.stdout).strip()[-1500:]}")
    for line in reversed(done.stdout.splitlines()):
        if (found := _object(line)) is not None:
            return found
    return {}


class Crew:
    """The workers of a peer. They are ready inside the block, start at `go()`, and are killed when the block ends."""

    def __init__(self, peer: Installed, url: str, *, processes: int, concurrency: int, mode: str) -> None:
        self._peer = peer
        self._command = [*peer.command, "work", url, str(concurrency), mode]
        self._count = processes
        self._processes: list[subprocess.Popen[str]] = []
        self._lock = threading.Lock()
        self._progress: dict[int, dict[str, int]] = {}
        self._seen: dict[int, int] = {}
        self._by: dict[int, int] = {}
        self._ready = 0
        self._output: list[str] = []

    def __enter__(self) -> Self:
        try:
            self._processes += [self._start(number) for number in range(self._count)]
            self._wait(lambda: self._ready == self._count, _READY_S, "be ready")
        except BaseException:
            self._end()
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, exc: BaseException | None, tb: TracebackType | None) -> None:
        self._end()

    def _start(self, number: int) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            self._command, cwd=ROOT, env=self._peer.env | {"PEER_NUMBER": str(number)}, stdin=subprocess.PIPE,
            stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
        )  # fmt: skip
        assert process.stdout is not None
        assert process.stderr is not None
        threading.Thread(target=self._read, args=(number, process.stdout), daemon=True).start()
        threading.Thread(target=self._keep, args=(process.stderr,), daemon=True).start()
        return process

    def go(self) -> None:
        """Let all workers start."""
        for process in self._processes:
            _let_go(process)

    def replace(self, number: int) -> int:
        """Kill a process with SIGKILL and replace it at once. Return the time of the kill in nanoseconds."""
        killed = time.monotonic_ns()
        self._processes[number].kill()
        self._processes[number].wait(10)
        self._processes[number] = process = self._start(number)
        _let_go(process)
        return killed

    def marks(self) -> dict[int, tuple[int, int]]:
        """What was started so far: when, in nanoseconds, and by which process."""
        with self._lock:
            return {mark: (at, self._by[mark]) for mark, at in self._seen.items()}

    def drained(self, count: int, deadline_s: float) -> float:
        """Wait until *count* jobs have run. Return the seconds from the first start to the last."""
        self._wait(
            lambda: sum(one["done"] for one in self._progress.values()) >= count, deadline_s, f"run {count} jobs"
        )
        with self._lock:
            first = min(one["first"] for one in self._progress.values())
            last = max(one["last"] for one in self._progress.values())
        return (last - first) / 1e9

    def rate(self, count: int, most_s: float) -> float:
        """Jobs a second from the first start to the last, once *count* jobs have run or *most_s* seconds are over."""
        self._wait(lambda: self._progress, _READY_S, "run a job")
        deadline = time.monotonic() + most_s
        while self.done() < count and time.monotonic() < deadline:
            self._wait(lambda: all(one.poll() is None for one in self._processes), 0, "go on")
            time.sleep(0.01)
        done = self.done()
        return done / self.drained(done, 0)

    def done(self) -> int:
        """The number of jobs that the workers have reported so far."""
        with self._lock:
            return sum(one["done"] for one in self._progress.values())

    def seen(self, count: int, deadline_s: float) -> dict[int, int]:
        """Wait until *count* jobs have started. Return their start times in nanoseconds."""
        self._wait(lambda: len(self._seen) >= count, deadline_s, f"start {count} jobs")
        with self._lock:
            return dict(self._seen)

    def cpu_s(self) -> float:
        """Processor time of its processes so far."""
        return sum(machine.cpu_s(process.pid) for process in self._processes)

    def _wait(self, fact: Any, deadline_s: float, what: str) -> None:
        deadline = time.monotonic() + deadline_s
        while True:
            with self._lock:
                if fact():
                    return
            ended = [process.returncode for process in self._processes if process.poll() is not None]
            if ended or time.monotonic() > deadline:
                why = f"exited with {ended[0]}" if ended else f"did not within {deadline_s:g} s"
                raise RuntimeError(f"{self._peer.peer.name} should {what} and {why}: {''.join(self._output)[-1500:]}")
            time.sleep(0.01)

    def _read(self, number: int, stream: IO[str]) -> None:
        for line in stream:
            found = _object(line)
            with self._lock:
                if found is None:
                    self._output.append(line)
                elif "ready" in found:
                    self._ready += 1
                elif "n" in found:
                    self._seen[found["n"]] = found["at"]
                    self._by[found["n"]] = number
                else:
                    self._progress[number] = found

    def _keep(self, stream: IO[str]) -> None:
        for line in stream:
            with self._lock:
                self._output.append(line)
                del self._output[:-50]

    def _end(self) -> None:
        for process in self._processes:
            process.kill()
        for process in self._processes:
            process.wait(10)


def _let_go(process: subprocess.Popen[str]) -> None:
    assert process.stdin is not None
    process.stdin.write("go\n")  # it reads this when it is ready
    process.stdin.flush()


def _object(line: str) -> dict[str, Any] | None:
    """A line of JSON; None for anything else a library may print."""
    if not line.startswith("{"):
        return None
    try:
        found = json.loads(line)
    except ValueError:
        return None
    return found if isinstance(found, dict) else None

"""The clock by which the service is compared with a peer: from the start of its first handler to that of its last.

    with watched_starts() as starts, BenchService(url, starts.env): ...
        starts.seconds()

Each worker keeps its two times in a mapped file, so a handler pays as little for them as with a peer's `Clock`
(peers/shell.py). Handlers import this module, so it needs only the standard library.
"""

import mmap
import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final

_VARIABLE: Final = "BENCH_STARTS"
IS_WATCHED: Final = _VARIABLE in os.environ


def mark_start() -> None:
    """Record that a handler has started. Call it only if IS_WATCHED."""
    _first_and_last()[1] = time.monotonic_ns()


@cache
def _first_and_last() -> memoryview:
    first = time.monotonic_ns()
    with tempfile.NamedTemporaryFile(dir=os.environ[_VARIABLE], delete=False) as file:
        file.truncate(16)
        times = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
    times[0] = first
    return times


@dataclass(frozen=True, slots=True)
class Starts:
    """The times that the workers of one service have recorded in *place*."""

    place: Path

    @property
    def env(self) -> dict[str, str]:
        """The variable that makes the handlers record them."""
        return {_VARIABLE: str(self.place)}

    def seconds(self) -> float:
        """From the first start to the last, in any worker. Ask when all jobs have run."""
        times = [at for file in self.place.iterdir() for at in memoryview(file.read_bytes()).cast("q")]
        if not times:
            raise RuntimeError("no handler has recorded its start: nothing was measured")
        return (max(times) - min(times)) / 1e9


@contextmanager
def watched_starts() -> Iterator[Starts]:
    """Yield a place for the times of one backlog."""
    with tempfile.TemporaryDirectory(prefix="bench-starts-") as place:
        yield Starts(Path(place))

"""Passes the configuration from the parent to a side process (dashboard, relay or consumer) on standard input.

    parent    writes a length, then a pickle: settings, database URL, metrics directory --> the side process starts
              writes nothing more, but keeps its end of the pipe open --------------------> EOF: the parent is gone
    process   writes STARTED to standard output once its event loop runs -----------------> it has started

Always true: nothing is passed on the command line or in the environment, where other users could read the URL. The
kernel closes the pipe however the parent dies, so the side process always notices.

Elsewhere: starting and stopping it (service/parent/workers/processes/side_process.py).
"""

import asyncio
import os
import pickle
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from supervisor.core.settings import Settings

STARTED: Final = b"\x04started\n"
_LENGTH_BYTES: Final = 8


class SideProcessConfig(NamedTuple):
    """What a side process needs; if `metrics_dir` is None, it keeps no metrics."""

    settings: Settings
    database_url: str
    metrics_dir: str | None

    def packed(self) -> bytes:
        """The bytes that the parent writes to the process's standard input."""
        data = pickle.dumps(tuple(self))
        return len(data).to_bytes(_LENGTH_BYTES, "big") + data


def receive() -> SideProcessConfig:
    """Read what the parent passes to this process. Call it once, before anything else reads standard input."""
    size = int.from_bytes(sys.stdin.buffer.read(_LENGTH_BYTES), "big")
    # Only the parent has the other end of this pipe, so the data is as trustworthy as this process's own memory.
    return SideProcessConfig(*pickle.loads(sys.stdin.buffer.read(size)))  # noqa: S301


@asynccontextmanager
async def parent_gone() -> AsyncIterator[asyncio.Event]:
    """Tell the parent that this process has started, and yield an event that is set when the parent is gone.

    Call `receive` first.
    """
    gone = asyncio.Event()
    # Closing standard output would not do: under uvloop this process has a second descriptor of it.
    os.write(sys.stdout.fileno(), STARTED)
    devnull = os.open(os.devnull, os.O_WRONLY)
    os.dup2(devnull, sys.stdout.fileno())
    os.close(devnull)
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)

    async def watch() -> None:
        await reader.read()
        gone.set()

    watch_task = loop.create_task(watch())
    try:
        yield gone
    finally:
        watch_task.cancel()

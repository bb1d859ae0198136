"""Lazy start hooks, which note their calls in the folder LAZY. Files in that folder make the model wait or fail."""

import os
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path

from supervisor import Batch, handler, on_worker_start, on_worker_stop

FOLDER = Path(os.environ["LAZY"])


def note(what: str) -> None:
    with (FOLDER / "notes").open("a") as file:
        file.write(f"{what}\n")


@on_worker_start(lazy=True)
async def store() -> AsyncIterator[int]:
    note("store")
    yield 50 * 2**20
    note("store closed")


@on_worker_start(lazy=True, timeout=float(os.environ.get("LAZY_TIMEOUT_S", "60")))
def model(size: int = store.provided) -> Iterator[bytes]:
    note("model")
    while (FOLDER / "wait").exists():
        time.sleep(0.02)
    if (FOLDER / "fail").exists():
        raise ConnectionError("no weights")
    yield b"w" * size
    note("model closed")


@on_worker_stop
def save(weights: bytes = model.provided) -> None:
    note("saved")


@dataclass
class Text:
    words: str = ""


@handler("lazy.thread", max_attempts=1)
def in_thread(weights: bytes = model.provided) -> None:
    assert weights[:1] == b"w"


@handler("lazy.loop", max_attempts=1)
async def on_loop(weights: bytes = model.provided) -> None:
    assert weights[:1] == b"w"


@handler("lazy.batch", batch=2, max_attempts=1)
def together(texts: Batch[Text], weights: bytes = model.provided) -> None:
    assert weights[:1] == b"w"


@handler("lazy.warm", isolated="reuse", max_processes=1, max_memory_mb=30, max_attempts=1)
def warm(weights: bytes = model.provided) -> None:
    time.sleep(0.3)  # lets the parent check its memory
    assert weights[:1] == b"w"


@handler("lazy.other")
def other() -> None: ...


@handler("lazy.thumbnail", isolated=True)
def thumbnail() -> None: ...

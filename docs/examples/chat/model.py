"""A fake language model that is slow and gives varying answers, like a real one. Call your provider in `reply`."""

import asyncio
import os
import random
import re
import signal
import tempfile
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from pathlib import Path

SMALL_TALK = (
    "Our lamps leave the warehouse within two days.",
    "You can send any order back for a month.",
    "The chairs come in oak and in ash.",
    "A table needs two people to carry it.",
    "We pack everything in paper.",
    "The shop is closed on Sundays.",
)


@dataclass(frozen=True)
class Line:
    role: str
    text: str


@dataclass(frozen=True)
class Refund:
    """The model's request to call the refund tool."""

    order_id: int


async def reply(lines: Sequence[Line], request_id: str) -> AsyncIterator[str | Refund]:
    """Yield the words of the next answer, followed by a tool call if there is one."""
    last, order = lines[-1], None
    if last.role == "tool":
        text = f"{last.text} Is there anything else?"
    elif order := re.search(r"refund\D*(\d{1,18})", last.text.lower()):
        text = "I can do that, but a person has to approve it."
    else:
        text = " ".join(random.sample(SMALL_TALK, 4))
    words = re.findall(r"\s*\S+", text)
    for number, word in enumerate(words):
        await asyncio.sleep(0.05)
        if number == len(words) // 2 and "crash" in last.text.lower():
            crash_once(request_id)
        yield word
    if order:
        yield Refund(int(order[1]))


def crash_once(request_id: str) -> None:
    """Kill this worker, but only on the first attempt of the request."""
    crashed = Path(tempfile.gettempdir(), f"chat-crashed-{request_id}")
    if not crashed.exists():
        crashed.touch()
        os.kill(os.getpid(), signal.SIGKILL)
    crashed.unlink()

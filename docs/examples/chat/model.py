"""A fake language model that is slow and gives varying answers, like a real one."""

import asyncio
import os
import random
import re
import signal
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

from pydantic_ai.messages import ModelMessage, ToolReturnPart
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, DeltaToolCalls, FunctionModel

WORD_S = 0.05
SMALL_TALK = (
    "Our lamps leave the warehouse within two days.",
    "You can send any order back for a month.",
    "The chairs come in oak and in ash.",
    "A table needs two people to carry it.",
    "We pack everything in paper.",
    "The shop is closed on Sundays.",
)


async def reply(messages: list[ModelMessage], info: AgentInfo) -> AsyncIterator[str | DeltaToolCalls]:
    """Yield the words of the next answer, followed by a tool call if there is one."""
    last, order = messages[-1].parts[-1], None
    if isinstance(last, ToolReturnPart):
        text = f"{last.content} Is there anything else?"
    elif order := re.search(r"refund\D*(\d{1,18})", last.content.lower()):
        text = "I can do that, but a person has to approve it."
    else:
        text = " ".join(random.sample(SMALL_TALK, 4))
    words = re.findall(r"\s*\S+", text)
    for number, word in enumerate(words):
        await asyncio.sleep(WORD_S)
        if number == len(words) // 2 and "crash" in last.content.lower():
            crash_once(messages[-1].run_id)
        yield word
    if order:
        yield {0: DeltaToolCall("refund", f'{{"order_id": {int(order[1])}}}')}


def crash_once(run_id: str) -> None:
    """Kill this worker, but only on the first attempt of the agent's run."""
    crashed = Path(tempfile.gettempdir(), f"chat-crashed-{run_id}")
    if not crashed.exists():
        crashed.touch()
        os.kill(os.getpid(), signal.SIGKILL)
    crashed.unlink()


fake_model = FunctionModel(stream_function=reply)

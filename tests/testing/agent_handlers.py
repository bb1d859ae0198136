"""An agent of Pydantic AI that works in a job. What it does is written to the table `effects` (handlers.record)."""

import asyncio
import os
import signal
import time
from contextvars import ContextVar

from pydantic_ai import Agent, RunContext
from pydantic_ai.capabilities import HandleDeferredToolCalls
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart, ToolCallPart, ToolReturnPart
from pydantic_ai.models.function import AgentInfo, FunctionModel
from pydantic_ai.tools import DeferredToolRequests

from supervisor import AsyncJob, Job, handler
from supervisor.pydantic_ai import JobDurability, run_agent
from tests.support.handlers import record

current: ContextVar[tuple[Job, str]] = ContextVar("current")
PLAN = (
    [ToolCallPart("weigh", {"parcel": 7}, tool_call_id="w"), ToolCallPart("consult", {}, tool_call_id="c")],
    [ToolCallPart("refund", {"amount": 12}, tool_call_id="r")],
)


def did(what: str) -> None:
    """Note *what*, and kill this process once if it is to die there."""
    job, die = current.get()
    record(job, what)
    if what == die and job.crashes == 0:
        os.kill(os.getpid(), signal.SIGKILL)
        time.sleep(10)


def think(messages: list[ModelMessage], _: AgentInfo) -> ModelResponse:
    turn = sum(isinstance(message, ModelResponse) for message in messages)
    did(f"thought {turn}")
    if turn < len(PLAN):
        return ModelResponse(parts=list(PLAN[turn]))
    returned = [part.content for message in messages for part in message.parts if isinstance(part, ToolReturnPart)]
    return ModelResponse(parts=[TextPart(f"tools: {returned}")])


def agree(_: list[ModelMessage], __: AgentInfo) -> ModelResponse:
    did("expert")
    return ModelResponse(parts=[TextPart("go on")])


async def ask(_: RunContext[None], __: DeferredToolRequests, token: str) -> None:
    did("asked")
    record(current.get()[0], f"token {token}")


expert = Agent(FunctionModel(agree), name="expert", capabilities=[JobDurability()])
clerk = Agent(FunctionModel(think), name="clerk", capabilities=[HandleDeferredToolCalls(ask), JobDurability()])


@clerk.tool_plain
async def weigh(parcel: int) -> float:
    did("weighed")
    return parcel * 1.5


@clerk.tool_plain(durable=False)
async def consult() -> str:
    return (await expert.run("May I?")).output


@clerk.tool_plain(requires_approval=True)
def refund(amount: int) -> str:
    did("refunded")
    return f"{amount} paid back"


@handler("a.clerk", result_for=600)
async def work(job: AsyncJob, die: str = "") -> str:
    current.set((job, die))
    return (await run_agent(job, clerk.run("Help me"))).output


@handler("a.plain")
def plain(job: AsyncJob) -> None:
    asyncio.run(run_agent(job, clerk.run("Help me")))

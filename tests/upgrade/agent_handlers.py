"""Agents that both releases run. This may use only what the published release has. Calls go to the table `effects`."""

import os

from pydantic_ai import Agent, RunContext
from pydantic_ai.capabilities import HandleDeferredToolCalls, RetryOnModelErrors
from pydantic_ai.exceptions import ModelHTTPError, ModelUnavailableError
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart, ToolReturnPart
from pydantic_ai.models.function import FunctionModel

from supervisor import Job, Snooze, workflow
from supervisor.pydantic_ai import JobDurability, run_agent
from tests.support.handlers import record

IS_OLD = "IS_OLD" in os.environ
PLAN = (
    [ToolCallPart("weigh", {"parcel": 1}, tool_call_id="a"), ToolCallPart("weigh", {"parcel": 2}, tool_call_id="b")],
    [ToolCallPart("refund", {}, tool_call_id="r")],
)
jobs: dict[str, Job] = {}
overloaded: set[int] = set()


def did(who: str, what: str) -> None:
    """Note a call. The old release puts the job off for a day if it is to stop there."""
    job = jobs[who.split()[0]]
    if IS_OLD and f"{who} {what}".endswith(job.headers.get("stop", "nowhere")):
        raise Snooze(after=86_400)
    record(job, f"{who.split()[1]} {what}")


async def think(messages, info):
    who, turn = messages[0].parts[0].content, sum(isinstance(one, ModelResponse) for one in messages)
    job = jobs[who.split()[0]]
    if job.headers.get("overloaded") and IS_OLD and job.id not in overloaded:
        overloaded.add(job.id)
        if job.headers["overloaded"] == "http":
            raise ModelHTTPError.for_category(ModelUnavailableError, status_code=503, model_name="parrot")
        raise ModelUnavailableError("parrot", "busy")
    did(who, f"thought {turn}")
    if turn < len(PLAN):
        return ModelResponse(parts=list(PLAN[turn]))
    returned = [part.content for one in messages for part in one.parts if isinstance(part, ToolReturnPart)]
    return ModelResponse(parts=[TextPart(", ".join(returned))])


async def ask(ctx, requests, token):
    did(ctx.prompt, f"token {token}")


def clerk(name: str) -> Agent:
    capabilities = [RetryOnModelErrors(initial_delay=0.01), HandleDeferredToolCalls(ask), JobDurability()]
    agent = Agent(FunctionModel(think), name=name, capabilities=capabilities)

    @agent.tool
    def weigh(ctx: RunContext, parcel: int) -> str:
        did(ctx.prompt, f"weighed {parcel}")
        return f"{parcel} kg of {ctx.prompt.split()[1]} in run {ctx.run_id}"

    @agent.tool(requires_approval=True)
    def refund(ctx: RunContext) -> str:
        did(ctx.prompt, "refunded")
        return f"paid in run {ctx.run_id}"

    return agent


AGENTS = {name: clerk(name) for name in ("clerk", "boss")}


@workflow("up.agents", result_for=3600)
async def serve(job: Job, runs: dict[str, str], together: bool = False) -> list[str]:
    """*runs* has the agent for each customer."""
    jobs[str(job.id)] = job

    async def one(who: str) -> str:
        return (await run_agent(job, AGENTS[runs[who]].run(f"{job.id} {who}"))).output

    if together:
        return await job.wait_all([job.spawn("one", one, who) for who in sorted(runs)])
    return [await one(who) for who in sorted(runs)]

"""Agents with scripted models, run as workflows in the transaction of a test."""

import itertools
from datetime import timedelta

import pytest
from pydantic_ai import Agent, ModelRetry
from pydantic_ai.capabilities import ModelFallback, RetryOnModelErrors
from pydantic_ai.exceptions import ModelHTTPError
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart, ToolReturnPart
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import FunctionModel

from supervisor import AsyncJob, workflow
from supervisor.pydantic_ai import JobDurability, run_agent
from supervisor.testing import drain
from tests.workflows.agent_shop import parts

APPROVED = {"approvals": {"call": True}}
CUSTOMERS = ["ann!", "bob", "cy!", "dee"]
_kinds = itertools.count()


@pytest.fixture
def conn(db):
    return db.connect()


def as_workflow(work, kind=None, **options):
    @workflow(kind or f"agents.case{next(_kinds)}", result_for=600, **options)
    async def flow(job: AsyncJob):
        return await work(job)

    return flow


def runs(conn, ahead=timedelta(hours=2)):
    return drain(conn, ahead=ahead)


def to_the_end(conn):
    ran = []
    while more := runs(conn):
        ran += more
    return ran


def says(text):
    return ModelResponse(parts=[TextPart(text)])


def stubborn(calls, wrong):
    """An agent that pays, and whose model then answers wrongly so many times."""

    def think(messages, info):
        if not parts(messages, ToolReturnPart):
            return ModelResponse(parts=[ToolCallPart("pay")])
        calls["answered"] += 1
        return says("wrong" if calls["answered"] <= wrong else "right")

    agent = Agent(FunctionModel(think), name="stubborn", capabilities=[JobDurability()])

    @agent.tool_plain
    def pay() -> None:
        calls["paid"] += 1

    @agent.output_validator
    def check(text: str) -> str:
        if text == "wrong":
            raise ModelRetry("no")
        return text

    return agent


class Models:
    """Models that answer with their names, unless they are down."""

    def __init__(self, *down):
        self.down, self.calls = set(down), []

    def __getitem__(self, name):
        async def answer(messages, info):
            self.calls.append(name)
            if name in self.down:
                raise ModelHTTPError(503, name, {"error": "overloaded"})
            return says(name)

        async def stream(messages, info):
            yield (await answer(messages, info)).text

        return FunctionModel(answer, stream_function=stream, model_name=name)

    def agent(self, how):
        retry = RetryOnModelErrors(retry_on=ModelHTTPError, initial_delay=0.001)
        first, spare = self["first"], self["spare"]
        more = {"retry": [retry], "fallback": [ModelFallback(spare)], "both": [retry, ModelFallback(spare)]}
        model = FallbackModel(first, spare) if how == "model" else first
        return Agent(model, name="asker", capabilities=[*more.get(how, []), JobDurability(models={"spare": spare})])


def asking(agent, kind=None, prompt="Help", stream=None, **options):
    async def work(job):
        return (await run_agent(job, agent.run(prompt, deps=job), stream=stream)).output

    return as_workflow(work, kind, **options)


def plain(model="test", more=(), **options):
    return Agent(model, name="plain", capabilities=[*more, JobDurability()], **options)


def events(runs):
    print([ran.error for ran in runs])
    return [ran.event for ran in runs]

"""An agent whose model follows a plan of tool calls, in the variants that a deploy can bring."""

import json
from collections import Counter, defaultdict
from typing import Annotated

from pydantic import Field
from pydantic_ai import Agent, RunContext, Tool
from pydantic_ai.capabilities import HandleDeferredToolCalls
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart, ToolReturnPart
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from supervisor import signal
from supervisor.pydantic_ai import JobDurability
from tests.workflows.agent_shop import parts


class Desk:
    """*plan* has the calls of each round, such as "refund 7". The ids of calls repeat, and `close` needs approval."""

    def __init__(self, plan=(("refund 7", "look 1"), ("close 7",), ("refund 8",))):
        self.plan, self.asked, self.fails = plan, [], set()
        self.calls, self.keys = Counter(), defaultdict(set)
        tools = [call for calls in plan for call in calls]
        self.answer = ", ".join(sorted(tools))
        self.each_once = Counter([*tools, *(f"model {turn}" for turn in range(len(plan) + 1))])

    def did(self, call, ctx=None):
        if ctx is not None:
            self.keys[call].add(ctx.deps.step_key())
        if call in self.fails:
            self.fails.remove(call)
            raise ConnectionError(call)
        self.calls[call] += 1
        return call

    def approve(self, conn):
        token, calls = self.asked[-1]
        signal(conn, token, {"approvals": dict.fromkeys(calls, True)})

    async def think(self, messages, info):
        turn = sum(isinstance(one, ModelResponse) for one in messages)
        self.did(f"model {turn}")
        if turn >= len(self.plan):
            return ModelResponse([TextPart(", ".join(sorted(parts(messages, ToolReturnPart))) or "nothing")])
        calls = enumerate(map(str.split, self.plan[turn]))
        return ModelResponse([ToolCallPart(name, {"order": int(order)}, f"c{at}") for at, (name, order) in calls])

    async def stream(self, messages, info):
        for at, part in enumerate((await self.think(messages, info)).parts):
            if isinstance(part, TextPart):
                yield part.content
            else:
                yield {at: DeltaToolCall(part.tool_name, json.dumps(part.args), tool_call_id=part.tool_call_id)}

    def model(self, name="first"):
        return FunctionModel(self.think, stream_function=self.stream, model_name=name)

    def agent(
        self, name="desk", *, model="first", least_order=0, refund_as="refund", approved=("close",), more=(),
        listener=None, **options,
    ):  # fmt: skip
        async def ask(ctx, requests, token):
            self.asked.append((token, [call.tool_call_id for call in requests.approvals]))

        async def refund(ctx: RunContext, order: Annotated[int, Field(ge=least_order)]):
            return self.did(f"refund {order}", ctx)

        def other(ctx: RunContext, order: int):
            return self.did(f"{ctx.tool_name} {order}", ctx)

        named = {refund_as: refund, "look": other, "close": other}
        tools = [Tool(function, name=name, requires_approval=name in approved) for name, function in named.items()]
        durability = JobDurability(models={model: self.model(model)}, event_stream_handler=listener)
        capabilities = [*more, HandleDeferredToolCalls(ask), durability]
        return Agent(model, name=name, tools=tools, capabilities=capabilities, **options)

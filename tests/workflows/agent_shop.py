"""Agents that serve customers, and a world that notes each call. Nothing here takes the same time twice."""

import asyncio
import json
import random
import time
from collections import Counter, defaultdict
from dataclasses import dataclass, field

from pydantic_ai import Agent, RunContext
from pydantic_ai.capabilities import HandleDeferredToolCalls
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart, ToolReturnPart
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from supervisor.pydantic_ai import JobDurability


def parts(messages, kind):
    return [part.content for message in messages for part in message.parts if isinstance(part, kind)]


@dataclass
class Shop:
    """The model looks a customer up, refunds those whose name ends with "!", and says what the tools have returned.

    The customer is the deps of a run, or else its prompt.
    """

    seed: int = 0
    calls: Counter = field(default_factory=Counter)
    fails: set = field(default_factory=set)
    """The calls that fail once."""
    tokens: dict = field(default_factory=lambda: defaultdict(list))
    ids: dict = field(default_factory=lambda: defaultdict(set))

    def __post_init__(self):
        self._random = random.Random(self.seed)

    def jitter(self):
        return self._random.choice([0, 0.002, 0.01])

    def did(self, *call):
        if call in self.fails:
            self.fails.remove(call)
            raise ConnectionError(call)
        self.calls[call] += 1

    def asked(self, who, token):
        self.tokens[who].append(token)

    async def think(self, messages, info):
        await asyncio.sleep(self.jitter())
        who, returned = info.instructions, parts(messages, ToolReturnPart)
        self.did(who, f"thought {len(returned)}")
        plan = ["look_up", "refund"] if who.endswith("!") else ["look_up"]
        if len(returned) < len(plan):
            return ModelResponse(parts=[ToolCallPart(plan[len(returned)], {}, tool_call_id="call")])
        return ModelResponse(parts=[TextPart(", ".join(returned))])

    async def stream(self, messages, info):
        [part] = (await self.think(messages, info)).parts
        if isinstance(part, TextPart):
            for character in part.content:
                yield character
        else:
            yield {0: DeltaToolCall(part.tool_name, json.dumps(part.args), tool_call_id=part.tool_call_id)}

    def agent(self, name="clerk"):
        def customer(ctx):
            return ctx.deps or ctx.prompt

        async def ask(ctx, requests, token):
            self.asked(customer(ctx), token)

        model = FunctionModel(self.think, stream_function=self.stream)
        agent = Agent(model, name=name, capabilities=[HandleDeferredToolCalls(ask), JobDurability()])

        @agent.instructions
        def who(ctx: RunContext) -> str:
            time.sleep(self.jitter())
            self.ids[customer(ctx)].add((ctx.run_id, ctx.conversation_id))
            return customer(ctx)

        @agent.tool
        def look_up(ctx: RunContext) -> str:
            time.sleep(self.jitter())
            self.did(customer(ctx), "looked up")
            return f"file of {customer(ctx)}"

        @agent.tool(requires_approval=True)
        async def refund(ctx: RunContext) -> str:
            self.did(customer(ctx), "refunded")
            return f"money for {customer(ctx)}"

        return agent


def answer_for(who):
    return f"file of {who}, money for {who}" if who.endswith("!") else f"file of {who}"


def calls_for(customers):
    """Each call that is made for *customers*, once."""
    usual, more = ["thought 0", "looked up", "thought 1"], ["refunded", "thought 2"]
    return Counter((who, call) for who in customers for call in usual + more * who.endswith("!"))


# ---- ways to run an agent


async def by_run(agent, who):
    return (await agent.run(who)).output


async def by_deps(agent, who):
    return (await agent.run("Help me", deps=who)).output


async def with_own_id(agent, who):
    return (await agent.run(who, run_id=f"run of {who}")).output


async def by_stream(agent, who):
    async with agent.run_stream(who) as result:
        return [text async for text in result.stream_text(debounce_by=0.001)][-1]


async def by_events(agent, who):
    async with agent.run_stream_events(who) as events:
        return [event async for event in events][-1].result.output


async def by_iter(agent, who):
    async with agent.iter(who) as run:
        async for node in run:
            if Agent.is_model_request_node(node) or Agent.is_call_tools_node(node):
                async with node.stream(run.ctx) as events:
                    async for _ in events:
                        await asyncio.sleep(0)
    return run.result.output


async def with_handler(agent, who):
    async def listen(ctx, events):
        async for _ in events:
            await asyncio.sleep(0)

    return (await agent.run(who, event_stream_handler=listen)).output


# ---- ways to serve several customers


async def in_turn(job, serve, customers):
    return [await serve(who) for who in customers]


async def in_branches(job, serve, customers):
    return await job.wait_all([job.spawn("serve", serve, who) for who in customers])


async def in_a_pool(job, serve, customers):
    """Each run of the job has its own order."""
    shuffled = random.sample(customers, len(customers))
    branches = {who: job.spawn("serve", serve, who, item=who, limit=2) for who in shuffled}
    return await job.wait_all(branches[who] for who in customers)

"""An agent with OpenAI's client and an MCP server, for test_agent_servers.py. DEPLOY chooses a variant of the code.

Run as a script, this file is the MCP server. Each call tells the mock server which worker has made it.
"""

import json
import os
import sys
from urllib.request import urlopen

URL, DEPLOY = os.environ["MOCK_URL"], os.environ.get("DEPLOY", "")


def effect(name, key="", pid=None, **more):
    urlopen(
        f"{URL}/effect", json.dumps({"name": name, "key": key, "user": pid or os.getpid(), **more}).encode()
    ).close()
    return name


def serve_mcp():
    from mcp.server import MCPServer

    server = MCPServer("stock")

    @server.tool()
    def stock(order: int) -> str:
        return effect(f"stock {order}", pid=os.getppid())

    server.run()


def declare():
    from fastmcp.client.transports import StdioTransport
    from pydantic_ai import Agent, RunContext, Tool
    from pydantic_ai.capabilities import HandleDeferredToolCalls
    from pydantic_ai.mcp import MCPToolset

    from supervisor import AsyncJob, workflow
    from supervisor.pydantic_ai import JobDurability, run_agent

    def ask(ctx, requests, token):
        effect("ask", token, calls=[call.tool_call_id for call in requests.approvals])

    def act(ctx: RunContext, order: int):
        return effect(f"{ctx.tool_name} {order}", ctx.deps.step_key())

    def optional(ctx: RunContext, order: int, reason: str = ""):
        return act(ctx, order)

    def required(ctx: RunContext, order: int, reason: str):
        return act(ctx, order)

    refund = {"optional parameter": optional, "required parameter": required}.get(DEPLOY, act)
    agent = Agent(
        f"openai-chat:{'second' if DEPLOY == 'model' else 'first'}",
        name="shop",
        instructions="Be brief" if DEPLOY == "prompt" else "Be kind",
        tools=[
            Tool(refund, name="repay" if DEPLOY == "renamed tool" else "refund"),
            Tool(act, name="close", requires_approval=True),
        ],
        toolsets=[
            MCPToolset(StdioTransport(sys.executable, [__file__], dict(os.environ)), id="stock", init_timeout=60)
        ],
        capabilities=[HandleDeferredToolCalls(ask), JobDurability()],
    )

    @workflow("shop.answer", result_for=600, max_crashes=20)
    async def answer(job: AsyncJob) -> str:
        run = agent.run("Help", deps=job, model_settings={"openai_user": str(os.getpid())})
        return (await run_agent(job, run, stream="main")).output


if __name__ == "__main__":
    serve_mcp()
else:
    declare()

"""Each conversation is one workflow. The page displays its stream, in which a step writes one line of the chat."""

from dataclasses import dataclass
from datetime import timedelta
from uuid import uuid4

from psycopg import AsyncConnection
from pydantic_ai import Agent, DeferredToolRequests, DeferredToolResults, RunContext
from pydantic_ai.messages import ModelMessage, ModelRequest, ModelResponse, TextPart, UserPromptPart
from supervisor import AsyncJob, Job, workflow
from supervisor.errors import MessageTimeout, SignalTimeout
from supervisor.pydantic_ai import JobDurability, run_agent

from model import fake_model

TABLES = """
create table if not exists chat_line (chat bigint, number int, role text, text text, primary key (chat, number));
create table if not exists refund (chat bigint, order_id bigint)
"""
PATIENCE = timedelta(days=1)
REMEMBERED_LINES = 40

agent = Agent(
    fake_model,  # use a real one, such as "openai:gpt-5"
    name="chat",
    instructions="You help the customers of a furniture shop.",
    deps_type=AsyncJob,
    output_type=[str, DeferredToolRequests],
    capabilities=[JobDurability()],
)


@agent.tool(requires_approval=True)
async def refund(ctx: RunContext[AsyncJob], order_id: int) -> str:
    """Refund an order."""
    async with ctx.deps.transaction() as conn:  # commits with the tool's step, so it happens exactly once
        await conn.execute("insert into refund values (%s, %s)", [ctx.deps.id, order_id])
    return f"Order {order_id} was refunded."


@dataclass(frozen=True)
class Line:
    role: str
    text: str

    def as_message(self) -> ModelMessage:
        if self.role == "assistant":
            return ModelResponse([TextPart(self.text)])
        return ModelRequest([UserPromptPart(self.text)])


@workflow("chat.converse", max_crashes=10)
async def converse(job: AsyncJob) -> None:
    try:
        question = await job.receive("question", timeout=PATIENCE)
    except MessageTimeout:
        return
    history = [line.as_message() for line in await job.step_transaction("recall", recall, job.id)]
    await say(job, Line("user", question))
    run = agent.run(question, message_history=history, deps=job)
    while True:
        result = await run_agent(job, run, stream="main")
        if text := result.response.text:
            await job.step_transaction("store", store, job.id, Line("assistant", text))
        if isinstance(result.output, str):
            job.restart()  # discards this turn's steps, so that replays stay short. The table has the conversation
        decisions = DeferredToolResults()
        for call in result.output.approvals:
            decisions.approvals[call.tool_call_id] = await is_approved(job, call.args_as_dict()["order_id"])
        run = agent.run(message_history=result.all_messages(), deferred_tool_results=decisions, deps=job)


async def is_approved(job: AsyncJob, order_id: int) -> bool:
    token = await job.step("ask", ask, job, f"Refund order {order_id}?")
    try:
        approved = await job.wait_for(f"approval:{job.id}:{token}", timeout=PATIENCE)  # releases the worker
    except SignalTimeout:
        approved = False
    await say(job, Line("tool", f"The refund of order {order_id} was {'approved' if approved else 'not approved'}."))
    return approved


async def say(job: AsyncJob, line: Line) -> None:
    await job.step("show", show, job, line)
    await job.step_transaction("store", store, job.id, line)


async def show(job: Job, line: Line) -> None:
    job.stream().write({"role": line.role, "text": line.text})


async def ask(job: Job, text: str) -> str:
    token = str(uuid4())
    job.stream().write({"role": "approval", "text": text, "token": token})
    return token


async def store(conn: AsyncConnection, chat: int, line: Line) -> None:
    await conn.execute(
        "insert into chat_line select %s, coalesce(max(number), 0) + 1, %s, %s from chat_line where chat = %s",
        [chat, line.role, line.text, chat],
    )


async def recall(conn: AsyncConnection, chat: int) -> list[Line]:
    latest = "select role, text from chat_line where chat = %s order by number desc limit %s"
    cursor = await conn.execute(latest, [chat, REMEMBERED_LINES])
    return [Line(*row) for row in reversed(await cursor.fetchall())]

"""Each conversation is one workflow. The page displays its stream, in which a step writes one line of the chat."""

from datetime import timedelta
from uuid import uuid4

from psycopg import AsyncConnection
from supervisor import AsyncJob, Job, workflow
from supervisor.errors import MessageTimeout, SignalTimeout

import model
from model import Line, Refund

TABLES = """
create table if not exists chat_line (chat bigint, number int, role text, text text, primary key (chat, number));
create table if not exists refund (chat bigint, order_id bigint)
"""
PATIENCE = timedelta(days=1)


@workflow("chat.converse", max_crashes=10)
async def converse(job: AsyncJob) -> None:
    lines: list[Line] = []  # every replay rebuilds this list from the recorded steps

    async def keep(line: Line) -> None:
        lines.append(line)
        await job.step_transaction("store", store, job.id, len(lines), line)

    while True:
        try:
            question = await job.receive("question", timeout=PATIENCE)
        except MessageTimeout:
            return
        await keep(await job.step("show", show, job, Line("user", question)))
        while True:
            line, wanted = await job.step("answer", answer, job, tuple(lines))
            await keep(line)
            if wanted is None:
                break
            await keep(await job.step("show", show, job, Line("tool", await refund_if_approved(job, wanted))))


async def refund_if_approved(job: AsyncJob, wanted: Refund) -> str:
    token = await job.step("ask", ask, job, f"Refund order {wanted.order_id}?")
    try:
        approved = await job.wait_for(f"approval:{job.id}:{token}", timeout=PATIENCE)  # releases the worker
    except SignalTimeout:
        approved = False
    if not approved:
        return f"The refund of order {wanted.order_id} was not approved."
    await job.step_transaction("refund", refund, job.id, wanted.order_id)  # happens exactly once
    return f"Order {wanted.order_id} was refunded."


async def answer(job: Job, lines: tuple[Line, ...]) -> tuple[Line, Refund | None]:
    """Call the model. If the worker dies here, the page discards the partial answer, and the step runs again."""
    out, text, wanted = job.stream(), "", None
    async for piece in model.reply(lines, request_id=job.step_key()):
        if isinstance(piece, Refund):
            wanted = piece
        else:
            out.write({"role": "assistant", "text": piece})
            text += piece
    return Line("assistant", text), wanted


async def show(job: Job, line: Line) -> Line:
    job.stream().write({"role": line.role, "text": line.text})
    return line


async def ask(job: Job, text: str) -> str:
    token = str(uuid4())
    job.stream().write({"role": "approval", "text": text, "token": token})
    return token


async def store(conn: AsyncConnection, chat: int, number: int, line: Line) -> None:
    await conn.execute("insert into chat_line values (%s, %s, %s, %s)", [chat, number, line.role, line.text])


async def refund(conn: AsyncConnection, chat: int, order_id: int) -> None:
    await conn.execute("insert into refund values (%s, %s)", [chat, order_id])

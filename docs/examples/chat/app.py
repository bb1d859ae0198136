"""A chatbot whose answers survive a worker crash. Run it with `uvicorn app:app`.

It has no authentication. In a real application, each route must check that the chat belongs to the user.
"""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated, Any
from uuid import UUID

import fastapi
from fastapi import Body, FastAPI, Header, HTTPException, Request
from fastapi.responses import FileResponse, StreamingResponse
from psycopg_pool import AsyncConnectionPool
from supervisor import Results, event_response, send, signal, supervisor_service
from supervisor.errors import MessageRefused

from jobs import TABLES, converse

Chat = Annotated[int, fastapi.Path(gt=0, lt=2**63)]
Text = Annotated[str, Body(embed=True, max_length=4000, pattern=r"^[^\x00]+$")]  # PostgreSQL rejects NUL


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[dict[str, Any]]:
    async with (
        supervisor_service(handlers="jobs", migrate=True, retry_base_s=0.2) as service,
        AsyncConnectionPool(service.database_url, open=False, check=AsyncConnectionPool.check_connection) as pool,
        Results(service.database_url) as results,
    ):
        async with pool.connection() as conn:
            await conn.execute(TABLES)
        yield {"pool": pool, "results": results}


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("page.html"))


@app.post("/chats", status_code=201)
async def begin(request: Request) -> dict[str, int]:
    async with request.state.pool.connection() as conn:
        return {"id": (await converse.enqueue(conn)).id}


@app.post("/chats/{chat}/messages", status_code=204)
async def say(request: Request, chat: Chat, text: Text) -> None:
    async with request.state.pool.connection() as conn:
        try:
            await send(conn, chat, "question", text)
        except MessageRefused as error:
            raise HTTPException(409, str(error)) from error


@app.post("/chats/{chat}/approvals/{token}", status_code=204)
async def decide(request: Request, chat: Chat, token: UUID, approved: Annotated[bool, Body(embed=True)]) -> None:
    async with request.state.pool.connection() as conn:
        await signal(conn, f"approval:{chat}:{token}", approved)  # a second signal is ignored: double clicks are safe


@app.get("/chats/{chat}/events")
async def events(request: Request, chat: Chat, last_event_id: Annotated[str, Header()] = "") -> StreamingResponse:
    return StreamingResponse(*event_response(request.state.results, chat, last_event_id=last_event_id))

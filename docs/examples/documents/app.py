"""The web application. Run it with `uvicorn app:app`.

It has no authentication. In a real application, each route must check that the user belongs to the tenant.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated, Any

import fastapi
from fastapi import Body, Depends, FastAPI, HTTPException, Request
from fastapi.responses import FileResponse
from psycopg import AsyncConnection
from psycopg_pool import AsyncConnectionPool
from pydantic import StringConstraints
from supervisor import cancel_jobs, delete_jobs, get_job, list_jobs, send, supervisor_service
from supervisor.errors import MessageRefused

from jobs import TABLES, Review, process


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[dict[str, Any]]:
    async with (
        supervisor_service(handlers="jobs", migrate=True, concurrency=4) as service,
        AsyncConnectionPool(service.database_url, open=False, kwargs={"autocommit": True}) as pool,
    ):
        async with pool.connection() as conn:
            await conn.execute(TABLES)
        yield {"pool": pool}


async def connection(request: Request) -> AsyncGenerator[AsyncConnection[Any]]:
    async with request.state.pool.connection() as conn:
        yield conn


Conn = Annotated[AsyncConnection[Any], Depends(connection)]
Tenant = Annotated[str, fastapi.Path(pattern=r"^[a-z0-9-]{1,40}$")]
Number = Annotated[int, fastapi.Path(gt=0, lt=2**31)]
Document = Annotated[str, StringConstraints(pattern=r"^[^\x00]{1,200}$")]  # PostgreSQL rejects NUL

app = FastAPI(lifespan=lifespan)


@app.get("/")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("page.html"))


@app.put("/{tenant}/batches/{batch}", status_code=202)
async def start(
    conn: Conn, tenant: Tenant, batch: Number, documents: Annotated[set[Document], Body(min_length=1, max_length=1000)]
) -> None:
    await process.enqueue(conn, tenant, batch, sorted(documents))


@app.get("/{tenant}/batches/{batch}")
async def progress(conn: Conn, tenant: Tenant, batch: Number) -> dict[str, Any]:
    job = await get_job(conn, unique_key=f"batch:{tenant}:{batch}")
    if job is None or job.payload is None:
        raise HTTPException(404, "There is no such batch.")
    total = len(job.payload["documents"])
    return {"status": job.status, "state": job.state, "read": job.children.done, "total": total}


@app.post("/{tenant}/batches/{batch}/reviews/{turn}", status_code=204)
async def decide(conn: Conn, tenant: Tenant, batch: Number, turn: Number, review: Review) -> None:
    try:
        await send(conn, unique_key=f"batch:{tenant}:{batch}", topic=f"review:{turn}", value=review)
    except MessageRefused as error:
        raise HTTPException(409, "This batch has ended, or does not exist.") from error


@app.get("/{tenant}/reviews")
async def open_reviews(conn: Conn, tenant: Tenant) -> list[int]:
    waiting = await list_jobs(conn, tags=f"tenant:{tenant}", step="review:*", limit=1000)
    return [job.payload["batch"] for job in waiting if job.payload]


@app.delete("/{tenant}", status_code=204)
async def erase(conn: Conn, tenant: Tenant) -> None:
    await cancel_jobs(conn, tags=f"tenant:{tenant}", force=True)
    while (await delete_jobs(conn, tags=f"tenant:{tenant}")).running:  # noqa: ASYNC110
        await asyncio.sleep(0.2)
    await conn.execute("delete from invoice_line where tenant = %s", [tenant])

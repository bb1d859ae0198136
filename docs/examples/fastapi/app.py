"""A shop with one table. Run it with `uvicorn app:app`."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated, Any

from fastapi import Depends, FastAPI, HTTPException, Request
from sqlalchemy import make_url
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from supervisor import supervisor_service

from jobs import confirm
from models import Base, Order


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[dict[str, Any]]:
    async with supervisor_service(handlers="jobs", migrate=True) as service:
        engine = create_async_engine(make_url(service.database_url).set(drivername="postgresql+psycopg"))
        async with engine.begin() as conn:
            await conn.run_sync(Base.metadata.create_all)
        yield {"sessions": async_sessionmaker(engine, expire_on_commit=False)}
        await engine.dispose()


app = FastAPI(lifespan=lifespan)


async def open_session(request: Request) -> AsyncIterator[AsyncSession]:
    async with request.state.sessions() as session:
        yield session


Database = Annotated[AsyncSession, Depends(open_session)]


@app.post("/orders", status_code=201)
async def add_order(email: str, session: Database) -> dict[str, int]:
    async with session.begin():
        order = Order(email=email)
        session.add(order)
        await session.flush()  # assigns order.id
        await confirm.enqueue(session, order_id=order.id)  # the job exists only if the order is committed
    return {"id": order.id}


@app.get("/orders/{order_id}")
async def show_order(order_id: int, session: Database) -> dict[str, str]:
    order = await session.get(Order, order_id)
    if order is None:
        raise HTTPException(404)
    return {"email": order.email, "status": order.status}

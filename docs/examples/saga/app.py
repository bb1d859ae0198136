"""A shop that processes each order as a saga. Run it with `uvicorn app:app`."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated, Any

from fastapi import Depends, FastAPI, HTTPException, Query, Request
from sqlalchemy import make_url
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from supervisor import cancel_jobs, signal, supervisor_service

from jobs import fulfil
from models import Base, Order, Product


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[dict[str, Any]]:
    async with supervisor_service(handlers="jobs", migrate=True) as service:
        engine = create_async_engine(make_url(service.database_url).set(drivername="postgresql+psycopg"))
        async with engine.begin() as conn:
            await conn.run_sync(Base.metadata.create_all)
            await conn.execute(insert(Product).values(name="lamp", price=30, stock=100).on_conflict_do_nothing())
        yield {"sessions": async_sessionmaker(engine, expire_on_commit=False)}
        await engine.dispose()


app = FastAPI(lifespan=lifespan)


async def open_session(request: Request) -> AsyncIterator[AsyncSession]:
    async with request.state.sessions() as session:
        yield session


Database = Annotated[AsyncSession, Depends(open_session)]


async def find_order(order_id: int, session: Database) -> Order:
    if (order := await session.get(Order, order_id)) is None:
        raise HTTPException(404)
    return order


FoundOrder = Annotated[Order, Depends(find_order)]


@app.post("/orders", status_code=201)
async def add_order(count: Annotated[int, Query(gt=0, le=1000)], session: Database) -> dict[str, int]:
    order = Order(product="lamp", count=count)
    session.add(order)
    await session.flush()  # assigns order.id
    order.job_id = (await fulfil.enqueue(session, order_id=order.id)).id
    await session.commit()  # commits the order and its workflow together
    return {"id": order.id}


@app.get("/orders/{order_id}")
async def show_order(order: FoundOrder) -> dict[str, str | None]:
    return {"status": order.status, "documents": order.documents}


@app.post("/orders/{order_id}/decision", status_code=202)
async def decide(order: FoundOrder, approved: bool, session: Database) -> None:
    await signal(session, f"approval:{order.id}", approved)
    await session.commit()


@app.post("/orders/{order_id}/cancel", status_code=202)
async def cancel_order(order: FoundOrder, session: Database) -> None:
    if order.job_id is None or order.status == "shipped":
        raise HTTPException(409, "the order can no longer be cancelled")
    await cancel_jobs(session, order.job_id)
    await session.commit()

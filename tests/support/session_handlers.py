"""Kinds that write the table `effects` by SQLAlchemy sessions, in the transactions of their jobs."""

import os
from typing import Any

from sqlalchemy import event, insert
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from supervisor import Batch, Job, enqueue, handler
from supervisor.sqlalchemy import job_session


class Base(DeclarativeBase):
    pass


class Effect(Base):
    __tablename__ = "effects"

    job_id: Mapped[int] = mapped_column(primary_key=True)
    kind: Mapped[str]
    attempt: Mapped[int]
    pid: Mapped[int]
    note: Mapped[str] = mapped_column(default="")


def effect(job: Job, note: str = "") -> dict[str, Any]:
    return {"job_id": job.id, "kind": job.kind, "attempt": job.attempt, "pid": os.getpid(), "note": note}


@handler("session.sync")
def write(job: Job, fails: bool = False) -> None:
    with job_session(job) as session:
        session.add(Effect(**effect(job)))
        if fails:
            session.flush()
            raise ValueError("after a write")


@handler("session.async")
async def write_async(job: Job, fails: bool = False) -> None:
    async with job_session(job) as session:
        session.add(Effect(**effect(job)))
        if fails:
            await session.flush()
            raise ValueError("after a write")


@handler("session.batch", batch=3, max_attempts=1)
def write_batch(items: Batch[dict[str, str]]) -> None:
    with job_session(items) as session:
        session.add_all(Effect(**effect(job)) for job in items.jobs)
        session.flush()
        assert items[0]["fails"] != "inside"
    raise ValueError("too late to roll back")


@handler("session.async_batch", batch=3, max_attempts=1)
async def write_batch_async(items: Batch[dict[str, str]]) -> None:
    async with job_session(items) as session:
        session.add_all(Effect(**effect(job)) for job in items.jobs)
        await session.flush()
        assert items[0]["fails"] != "inside"
    raise ValueError("too late to roll back")


@handler("session.ends")
def end_itself(job: Job) -> None:
    """Code that was written for a session of its own: it commits and rolls back."""
    with job_session(job) as session:
        session.execute(insert(Effect), effect(job, "committed"))
        session.commit()
        session.execute(insert(Effect), effect(job, "rolled back"))
        session.rollback()
        enqueue(session, "session.sync")


@handler("session.failing_listener")
def with_failing_listener(job: Job) -> None:
    with job_session(job) as session:
        event.listen(session, "after_commit", lambda _: 1 / 0)
        session.execute(insert(Effect), effect(job, "written"))


@handler("session.failing_listener_async")
async def with_failing_listener_async(job: Job) -> None:
    async with job_session(job) as session:
        event.listen(session.sync_session, "after_commit", lambda _: 1 / 0)
        await session.execute(insert(Effect), effect(job, "written"))

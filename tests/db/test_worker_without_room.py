"""Jobs do not wait for the next poll because one worker is full, or keeps slots that nothing will use."""

import asyncio
from types import SimpleNamespace

import pytest

from supervisor import handler
from supervisor.service.wire.hand_over_messages import Offer
from supervisor.service.worker.claiming.claim_loop import ClaimLoop
from tests.support import inside
from tests.support.jobs import enqueue
from tests.support.waiting import wait_until_async


@handler("room.endless")
async def endless() -> None:
    await asyncio.Event().wait()


@handler("room.short")
async def short() -> None: ...


@pytest.fixture
def reports(monkeypatch):
    """What the worker would have told its parent."""
    sent = []
    recording = SimpleNamespace(
        short=lambda *_: None, full=lambda: sent.append("full"), paced=lambda _: sent.append("paced")
    )
    monkeypatch.setattr(inside, "ClaimLoop", lambda *parts: ClaimLoop(*parts[:-1], recording))
    return sent


async def test_a_full_worker_that_is_woken_for_a_job_passes_it_on(db, reports):
    enqueue(db, endless.kind)
    async with inside.worker(db.conninfo, concurrency=1) as worker:
        await wait_until_async(lambda: worker.executor.running and reports)
        reports.clear()

        worker.claim_loop.wake(*enqueue(db, short.kind))

        await wait_until_async(lambda: "full" in reports)
        worker.executor.interrupt()


async def test_slots_that_were_kept_for_starting_processes_are_used_once_those_are_not_expected(db, reports):
    enqueue(db, endless.kind, count=4)
    enqueue(db, short.kind)
    async with inside.worker(db.conninfo, concurrency=4) as worker:

        def receive(offer: Offer) -> None:
            worker.executor.jobs.hand_overs.update_offer(offer)
            worker.claim_loop.note_offer_changed(offer)

        receive(Offer(room={endless.kind: 0}, coming={endless.kind: 4}))
        await wait_until_async(lambda: "paced" in reports)
        assert db.statuses() == {"queued": 5}

        receive(Offer(room={endless.kind: 0}))

        await wait_until_async(lambda: db.statuses() == {"queued": 4, "done": 1})

"""A relay that loses its parts and leads them again: late answers of the broker must not break the order of a key.

The relay and the database are real; the broker answers when the test says so.
"""

import asyncio

import pytest

from supervisor import publish
from supervisor.outbox.event import EventRefused
from supervisor.outbox.relay import Relay
from tests.outbox.leaders import SlowBroker, relaying
from tests.support.database import Database
from tests.support.waiting import wait_until_async

ELSEWHERE = "a"
"""A key of another part than "k"."""


async def lose_the_lease(db: Database, relay: Relay) -> None:
    """Hold up its renewals until the lease has passed, and let them go on."""
    other = db.connect(autocommit=False)
    other.execute("select from supervisor.relay for update")
    await wait_until_async(lambda: not relay.leadership.has_valid_lease, 20)
    await wait_until_async(lambda: relay.figures()["in_hand"] == 0, 20)
    other.rollback()


@pytest.mark.parametrize("answer", ["refused", "confirmed"])
async def test_nothing_of_a_key_is_sent_before_the_answer_of_the_former_lead_is_in(db: Database, answer: str) -> None:
    """Sent again meanwhile, the first event could arrive after the second."""
    broker = SlowBroker()
    conn = db.connect()
    first, second = (publish(conn, "t", {}, key="k").id for _ in range(2))
    late = broker.slow[first] = asyncio.get_running_loop().create_future()
    async with relaying(db, broker) as relay:
        await wait_until_async(lambda: broker.sent == [first], 20)
        await lose_the_lease(db, relay)
        other = publish(conn, "t", {}, key=ELSEWHERE).id
        await wait_until_async(lambda: other in broker.sent, 20)  # the other parts are led again
        assert (broker.sent.count(first), broker.sent.count(second)) == (1, 0)
        if answer == "confirmed":
            late.set_result(None)
        else:
            late.set_exception(EventRefused("no"))
        await wait_until_async(lambda: second in broker.sent, 20)
    of_key = [sent for sent in broker.sent if sent in (first, second)]
    assert of_key == [first, first, second]


async def test_a_refusal_whose_answer_was_lost_holds_its_key_until_the_event_is_replayed(db: Database) -> None:
    """The first try parked it: the second finds no row. Replayed, it goes out first, and its key goes on."""
    broker = SlowBroker()
    conn = db.connect()
    first, second = (publish(conn, "t", {}, key="k").id for _ in range(2))
    refusal = broker.slow[first] = asyncio.get_running_loop().create_future()
    async with relaying(db, broker, outbox_lease_s=30):
        await wait_until_async(lambda: broker.sent == [first], 20)
        db.execute(
            "with gone as (delete from supervisor.outbox where id = %s returning *)"
            " insert into supervisor.outbox_parked (id, created_at, attempts, part, topic, key, event_id, payload,"
            " headers, last_error) select id, created_at, 10, part, topic, key, event_id, payload, headers, 'no'"
            " from gone",
            [first],
        )
        refusal.set_exception(EventRefused("no"))
        third = publish(conn, "t", {}, key="free").id
        await wait_until_async(lambda: third in broker.sent, 20)
        assert second not in broker.sent
        db.execute("select supervisor.replay_events(%s)", [[first]])
        await wait_until_async(lambda: second in broker.sent, 20)
    assert [sent for sent in broker.sent if sent != third] == [first, first, second]

"""Events go through the real Debezium to a server of Kafka's protocol."""

import random
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import datetime
from uuid import uuid4

import pytest

from supervisor import NewEvent, publish, publish_many
from tests.debezium.engine import Engine
from tests.outbox.commands import answer
from tests.support.arrivals import Arrival, ground
from tests.support.brokers import Kafka
from tests.support.database import Database
from tests.support.relay import Role
from tests.support.sizes import FULL
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(1500 if FULL else 300)

EVENTS, KILLS = (100_000, 10) if FULL else (4000, 2)
WRITERS, KEYS, BULK = 4, 20, 10
TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
KEPT = "select (pg_current_wal_lsn() - restart_lsn)::bigint from pg_replication_slots"
WAITING = "select (select count(*) from supervisor.outbox) + (select count(*) from supervisor.outbox_log)"


class Producers:
    """Writers that share keys. A counter in the database numbers the committed events of each key."""

    def __init__(self, db: Database, topic: str) -> None:
        self._db, self._topic = db, topic
        db.execute(f"create table counter as select k::text as key, 0 as n from generate_series(1, {KEYS}) k")

    @contextmanager
    def committing(self, events: int) -> Iterator[None]:
        """Commit so many events while the block runs, and roll back some more."""
        with ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(self._write, events // WRITERS // BULK) for _ in range(WRITERS)]
            yield
        for writer in writers:
            writer.result()

    def check(self, arrived: list[Arrival]) -> int:
        """Without duplicates, each key has exactly its committed events, in order. Returns their number."""
        found = defaultdict(list)
        for one in {one.event_id: one for one in arrived}.values():
            found[one.key].append(one.payload["n"])
        assert found == {key: list(range(n)) for key, n in self._db.rows("select * from counter where n > 0")}
        return sum(map(len, found.values()))

    def _write(self, commits: int) -> None:
        with self._db.connect() as conn:
            while commits:
                key, undone = str(random.randint(1, KEYS)), random.random() < 0.05
                with conn.transaction(force_rollback=undone):
                    [(end,)] = conn.execute("update counter set n = n + %s where key = %s returning n", (BULK, key))
                    publish_many(conn, [NewEvent(self._topic, {"n": n}, key=key) for n in range(end - BULK, end - 1)])
                    publish(conn, self._topic, {"n": end - 1}, key=key)
                commits -= not undone


@contextmanager
def kept_log(db: Database) -> Iterator[list[int]]:
    """The bytes of log that the slot keeps, ten times a second while the block runs."""
    seen: list[int] = []
    over, conn = threading.Event(), db.connect()

    def watch() -> None:
        while not over.wait(0.1):
            seen.extend(row[0] for row in conn.execute(KEPT))

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield seen
    finally:
        over.set()
        watcher.join()


@pytest.mark.pg("15", "18")
async def test_kills_of_the_engine_lose_no_event_and_keep_the_order(
    db: Database, engine: Engine, kafka_server: Kafka, name: str
) -> None:
    place, late = ground(kafka_server, name), ground(kafka_server, f"{name}.late")
    await place.open()
    await late.open()
    producers = Producers(db, name)
    answer(db, "outbox", "switch", "debezium")
    slow, share = db.connect(autocommit=False), EVENTS // KILLS
    with kept_log(db) as kept:
        for kill in range(KILLS):
            publish(slow, late.topic, {"kill": kill})  # first in the log, but committed after the kill
            with producers.committing(share):
                due = int(share * (kill + random.uniform(0.3, 0.9)))
                db.wait_for("select sum(n) >= %s from counter", True, 120, [due])
                engine.kill9()
                if kill == 1:
                    engine.offsets.unlink()  # the slot alone must be enough
                engine.start()
            slow.commit()
            engine.wait_delivered(db)
    arrived = await place.arrived()
    assert producers.check(arrived) == EVENTS
    assert {one.payload["kill"] for one in await late.arrived()} == set(range(KILLS))
    assert db.value(WAITING) == 0
    print(f"{EVENTS} events, {KILLS} kills, {len(arrived) - EVENTS} duplicates, at most {max(kept)} bytes of log kept")
    assert max(kept) < 64e6

    # Without any event, heartbeats let go of what another database writes.
    db.server.execute("select pg_logical_emit_message(true, 'x', repeat('x', 1000000)) from generate_series(1, 80)")

    def let_go() -> bool:
        db.server.execute("checkpoint")  # a slot moves to such places only; a server makes one every 15 s
        return bool(db.value(KEPT) < 1e6)

    wait_until(let_go, 60, "the slot lets go of the log")


async def test_consumers_see_no_difference_across_switches(
    db: Database, engine: Engine, kafka_server: Kafka, name: str, role: Callable[..., Role]
) -> None:
    place, odd = ground(kafka_server, name), ground(kafka_server, f"{name}.odd")
    await place.open()
    await odd.open()
    headers = {"traceparent": TRACE, "ce-type": "made", "ce-subject": "ü", "CE-Region": "eu", "X-Tenant": 7, "id": True}
    payload = {"text": 'a "b" \\ ü 😀\n', "mixed": [1, "a", None, {}], "large": 10**30}
    full, bare = NewEvent(odd.topic, payload, key="ü", headers=headers, event_id=uuid4()), NewEvent(odd.topic)
    producers, conn = Producers(db, name), db.connect()
    role("relay", outbox_url=f"{place.url}?partitioner=murmur2_random")
    publish_many(conn, [full, bare])
    db.wait_for(WAITING, 0, 60)

    with producers.committing(1200):
        answer(db, "outbox", "switch", "debezium")
    publish_many(conn, [full, bare])
    engine.wait_delivered(db)
    findings = answer(db, "doctor", "--fail-on", "never")["findings"]
    assert [one["level"] for one in findings if one["check"] in ("outbox", "debezium")] == ["ok", "ok"]

    engine.kill9()
    with producers.committing(400):
        pass  # these wait in the log, and the relay must not overtake them
    assert answer(db, "outbox", "switch", "relay")["debezium"]["handing_over"]
    with producers.committing(400):
        engine.start()
    db.wait_for(WAITING, 0, 120)
    assert producers.check(await place.arrived()) == 2000

    arrived = await odd.arrived()
    for one in arrived:
        assert datetime.fromisoformat(one.headers.pop("ce_time")).tzinfo
    first, second = (one._replace(event_id="", headers=one.headers | {"ce_id": ""}) for one in arrived if not one.key)
    assert first == second
    by_relay, by_debezium = (one for one in arrived if one.key)
    assert by_relay.headers.pop("id") == "true"
    assert by_debezium.headers.pop("supervisor-headers") == '{"id": "true", "X-Tenant": "7", "ce_region": "eu"}'
    assert by_debezium == by_relay
    assert (by_debezium.payload, by_debezium.headers["traceparent"]) == (payload, TRACE)

"""Clients of an application whose transactions overlap, and use the queue's tables in any order."""

import json
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg


def _bulk(**options):
    jobs = json.dumps([{"kind": "t.noop", **options}, {"kind": "t.noop"}])
    return f"select id from supervisor.enqueue_many('{jobs}')"


WITHOUT_UNIQUE_HOLD = [
    "select id from supervisor.enqueue('t.noop')",
    "select id from supervisor.enqueue('t.noop', ordering_key => 'KEY')",
    "select id from supervisor.enqueue('t.noop', concurrency_key => 'KEY', concurrency_limit => 1)",
]
ENQUEUES = [
    *WITHOUT_UNIQUE_HOLD,
    "select id from supervisor.enqueue('t.noop', unique_key => 'KEY', unique_for => '1 h')",
    _bulk(),
]
ANYTHING = [
    *ENQUEUES,
    _bulk(ordering_key="KEY"),
    _bulk(unique_key="KEY", unique_for=60),
    """select id from supervisor.enqueue_batch('[{"kind": "t.noop"}]', '{"kind": "t.noop"}')""",
    "select null from supervisor.publish('topic', '{}')",
    "select null from supervisor.jobs where id = 1",
    "select null",
]


class Traffic:
    """While the block lasts, each client makes one of the *calls* at the start of a transaction, and one at its end."""

    def __init__(self, db, calls, seed, clients=16):
        self.added, self.errors, self.waits_s = [], [], []
        self._db, self._calls = db, calls
        self._chances = [random.Random(f"{seed} {number}") for number in range(clients)]
        self._stop = threading.Event()
        self._pool = ThreadPoolExecutor(clients)

    def __enter__(self):
        self._clients = [self._pool.submit(self._client, chance) for chance in self._chances]
        return self

    def __exit__(self, *error):
        self._stop.set()
        self._pool.shutdown()
        for client in self._clients:
            client.result()

    def _client(self, chance):
        with self._db.connect() as conn:
            while not self._stop.is_set():
                try:
                    with conn.transaction():
                        ids = self._call(conn, chance)
                        time.sleep(chance.uniform(0.1, 1))
                        ids += self._call(conn, chance)
                    self.added.extend(ids)
                except psycopg.Error as error:
                    self.errors.append(str(error))

    def _call(self, conn, chance):
        began = time.monotonic()
        rows = conn.execute(chance.choice(self._calls).replace("KEY", chance.randbytes(8).hex())).fetchall()
        self.waits_s.append(time.monotonic() - began)
        return [one for (one,) in rows if one is not None]

"""Handlers whose import opens the resources that OPENS names, as users' modules do.

`o.asks` sends its job's id through the pool, and notes whether the same id comes back.
"""

import asyncio
import concurrent.futures
import contextlib
import http.server
import logging
import multiprocessing
import os
import socket
import sqlite3
import subprocess
import threading
import time
from typing import Any

import psycopg
from prometheus_client import Counter
from psycopg_pool import ConnectionPool

from supervisor import Job, handler
from tests.support.handlers import record

OPENS = os.environ["OPENS"].split(",")
WHERE = os.environ.get("OPENS_AT", "")
IMPORTED_BY = os.getpid()
ASKED = Counter("opening_asked", "Questions that were asked.")
beats: list[float] = []


def beat() -> None:
    while True:
        beats.append(time.monotonic())
        time.sleep(0.05)


pool: Any = None
client: Any = None
book: Any = None
loop: Any = None
helper: Any = None
page: Any = None
if "pool" in OPENS:
    pool = ConnectionPool(os.environ["EFFECTS_DATABASE_URL"], min_size=4, max_size=4, open=True)
    pool.wait()
if "http" in OPENS:
    import httpx

    client = httpx.Client()
    client.get(os.environ["OPENS_URL"])
if "sqlite" in OPENS:
    book = sqlite3.connect(WHERE, check_same_thread=False)
if "loop" in OPENS:
    loop = asyncio.new_event_loop()
if "thread" in OPENS:
    threading.Thread(target=beat, name="beater", daemon=True).start()
if "process" in OPENS:
    helper = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
if "server" in OPENS:
    page = http.server.ThreadingHTTPServer(("127.0.0.1", int(WHERE)), http.server.BaseHTTPRequestHandler)
    threading.Thread(target=page.serve_forever, name="page", daemon=True).start()
if "nothing" in OPENS:  # what can be shared, and what is closed again
    logging.getLogger("opening").addHandler(logging.FileHandler(WHERE))
    lock = multiprocessing.Lock()
    lazy = ConnectionPool(os.environ["EFFECTS_DATABASE_URL"], open=False)
    import numpy

    matrix = numpy.ones((200, 200)) @ numpy.ones((200, 200))  # by threads of the library
    with psycopg.connect(os.environ["EFFECTS_DATABASE_URL"]) as conn:
        conn.execute("select 1")
    with concurrent.futures.ThreadPoolExecutor() as threads:
        threads.submit(time.sleep, 0)
    asyncio.run(asyncio.sleep(0))
    with contextlib.closing(socket.socketpair()[0]):
        pass
if "failure" in OPENS:
    raise RuntimeError("no module can do this")
if "away" in OPENS and os.path.exists(WHERE):
    raise ConnectionError("what the import needs is away")
if "second" in OPENS:
    with open(WHERE, "x"):  # the first import can do this, no other
        pass


@handler("o.asks")
def asks(job: Job) -> None:
    """Note whether the answer was this job's, and whether the thread of the import lives here."""
    ASKED.inc()
    right = True
    if pool is not None:
        with pool.connection() as conn:
            right = conn.execute("select %s::bigint, pg_sleep(0.002)", [job.id]).fetchone()[0] == job.id
    if "thread" in OPENS:
        right = right and time.monotonic() - beats[-1] < 5
    record(job, "right" if right else "wrong")
    record(job, "own" if os.getpid() == IMPORTED_BY else "shared")

"""RQ for the bench `isolated`: `work PORT` is a forking worker, and `enqueue PORT` reads lines of `COUNT NOTES`.

It answers each line with the time at which it began to enqueue.
"""

import sys
import time

import redis
import rq

from bench.tools.isolated_jobs import note_start  # before the first fork, as RQ's manual advises

role, port = sys.argv[1:]
queue = rq.Queue(connection=redis.Redis(port=int(port)))
if role == "work":
    rq.Worker([queue], connection=queue.connection).work(logging_level="WARNING")
else:
    for line in sys.stdin:
        count, notes = line.rstrip("\n").split(" ", 1)
        began = time.monotonic()
        queue.enqueue_many([queue.prepare_data(note_start, (notes,)) for _ in range(int(count))])
        print(began, flush=True)

"""Dramatiq on Redis, with a process for each core and a thread for each slot. Urgent jobs have their own queue."""

import os
import sys

import dramatiq
from dramatiq.brokers.redis import RedisBroker

from bench.peers.ordinary import jobs

dramatiq.set_broker(RedisBroker(url=jobs.BROKER))
usual = dramatiq.actor(jobs.perform, actor_name="usual", priority=10)
urgent = dramatiq.actor(jobs.perform, actor_name="urgent", queue_name="urgent", priority=0)

if __name__ == "__main__" and sys.argv[1] == "work":
    os.environ["dramatiq_worker_timeout"] = "20"  # noqa: SIM112 - by default, an idle worker polls once a second
    options = [f"--processes={jobs.CORES}", f"--threads={sys.argv[2]}"]
    os.execv(sys.executable, [sys.executable, "-m", "dramatiq", "bench.peers.ordinary.dramatiq", *options])
elif __name__ == "__main__":
    for batch in jobs.requests():
        for job in batch:
            (urgent if job[0] == "urgent" else usual).send(*job)

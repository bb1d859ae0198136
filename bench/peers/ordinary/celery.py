"""Celery on Redis. Each slot is a process of its prefork pool, and reserves no further task."""

import sys

from celery import Celery

from bench.peers.ordinary import jobs

app = Celery("ordinary", broker=jobs.BROKER)
app.conf.update(task_acks_late=True, worker_prefetch_multiplier=1, task_ignore_result=True)
perform = app.task(jobs.perform, name="perform")

if __name__ == "__main__" and sys.argv[1] == "work":
    quiet = ["--without-gossip", "--without-mingle", "--without-heartbeat", "--loglevel=warning"]
    app.worker_main(["worker", f"--concurrency={int(sys.argv[2]) * jobs.CORES}", *quiet])
elif __name__ == "__main__":
    for batch in jobs.requests():
        for job in batch:
            perform.apply_async(job, priority=0 if job[0] == "urgent" else 6)

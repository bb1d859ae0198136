"""procrastinate, with async tasks in a process for each core."""

import sys

from procrastinate import App, PsycopgConnector

from bench.peers.ordinary import jobs

app = App(connector=PsycopgConnector(conninfo=jobs.BROKER))
perform = app.task(name="perform")(jobs.perform_async)

if __name__ == "__main__" and sys.argv[1] == "work":
    jobs.fork_for_each_core()
    app.run_worker(concurrency=int(sys.argv[2]), delete_jobs="always")
elif __name__ == "__main__":
    with app.open():
        app.schema_manager.apply_schema()
        for batch in jobs.requests():
            deferrer = perform.configure(priority=5 * (batch[0][0] == "urgent"))
            deferrer.batch_defer(*({"kind": kind, "n": n, "ms": ms} for kind, n, ms in batch))

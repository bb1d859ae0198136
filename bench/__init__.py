"""Benchmarks of the service's speed and cost. Each bench starts its own PostgreSQL server.

    python -m bench                               list the benches
    python -m bench drain --against pg-boss       run one; --json prints all figures, --chart FILE draws them
    python -m bench all                           run the suite and write docs/reference/benchmarks.md (make bench-all)

ordinary   computing, HTTP, transactions    drawn     random workloads, against pacing off
inserts    with the job, or separately      scheduled an idle service next to scheduled jobs
drain      a backlog of no-op jobs          blocked   jobs in front that may not run
latency    commit to handler start          single    one claim, against a plain statement
arrivals   jobs that come steadily          idle      a service with nothing to do
enqueue    singly, in bulk, many writers    memory    beyond shared pages, over many jobs
options    transactions, keys, steps, logs  pinned    under an old snapshot
features   keys and tasks, beside others    backlog   at the head of a long queue
celery     its tasks, here and on Redis     aged      after a year in production
workflows  orders, fan-outs, conversations  isolated  jobs in processes of their own
steps      of durable jobs                  costs     calls and round trips per job
crash, shutdown, outbox, sustained          suite.py  all of them; suite.toml, benchmarks.md.in: its texts

versus.py  this tree against a commit       peers/    bare loops and other queues
waiting_jobs.py  reads and WAL of a nearly idle supervisor, against a commit
tools/     what the benches are made of: servers, handlers, probes, figures

To add a bench, write a module with HELP, `arguments(parser)` and `run(options, say) -> Report`. List it in __main__.py
and suite.toml, and add a tiny run of it to tests/bench.

Always true: a figure is the median of several rounds, shown with the lowest and the highest. A throughput and its
baseline are measured in the same run, in turns. The output names the machine and the server's settings.
"""

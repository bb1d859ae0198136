"""Benchmarks of the service's speed and cost. Each bench starts its own PostgreSQL server.

    python -m bench                               list the benches
    python -m bench drain --against pg-boss       run one; --json prints all figures, --chart FILE draws them
    python -m bench all                           run the suite and write docs/reference/benchmarks.md (make bench-all)

With a section on the page:

ordinary   computing, HTTP, ORM queries     features   keys and Django's tasks, beside other queues
inserts    with the job, or separately      workflows  orders, fan-outs, conversations
celery     its tasks here, on Redis, PGMQ   idle       a service with nothing to do
drain      a backlog of no-op jobs          options    transactions, keys, steps, logs
latency    commit to handler start          isolated   jobs in processes of their own
answers    a fan-out, answered one by one

For contributors:

costs      calls and round trips per job    drawn      random workloads, against pacing off
enqueue    singly, in bulk, many writers    steps      of workflows, and their recovery
arrivals   jobs that come steadily          pinned     under an old snapshot
crash      how soon the jobs of a killed worker are queued again
sustained  full load: claims stay HOT updates, and tables stop growing
fleet      what 1, 5 and 20 supervisors cost the database, against a release

versus.py        this tree against a commit
limited.py       the same behind PgBouncer, and under concurrency keys
waiting_jobs.py  the same for the reads and WAL of a nearly idle supervisor
suite.py         writes the page; suite.toml and benchmarks.md.in have its texts
peers/           bare loops and other queues
tools/           what the benches are made of: servers, handlers, probes, figures

To add a bench, write a module with HELP, `arguments(parser)` and `run(options, say) -> Report`. List it in __main__.py,
and add a tiny run of it to tests/bench. To give it a section on the page, list it in suite.toml.

Always true: a figure is the median of several rounds, shown with the lowest and the highest. A throughput and its
baseline are measured in the same run, in turns. Both sides of a comparison are timed between the same two events. The
output names the machine and the server's settings.
"""

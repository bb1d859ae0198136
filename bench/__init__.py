"""Benchmarks of the service's speed and cost. Each bench starts its own PostgreSQL server.

    python -m bench                               list the benches
    python -m bench drain --against pg-boss       run one; --json prints all figures, --chart FILE draws them
    python -m bench all                           run the suite and write docs/benchmarks.md (make bench-all)

drain      a backlog of no-op jobs          lanes     many queues, priorities
latency    commit to handler start          blocked   jobs in front that may not run
enqueue    singly, in bulk, many writers    scale     1-64 workers
pinned     under an old snapshot            idle      a service with nothing to do
backlog    at the head of a long queue      memory    beyond shared pages, over many jobs
history    beside a long history            lab       500 jobs, one of them slow
steps      of durable jobs                  mixed     handlers that wait, large payloads
paused     a backlog added under a pause    sync      plain handlers
options    transactions, keys, steps, logs  features  keys and tasks, beside other queues
upkeep     bursts of signals, old rows     startup   to the first enqueue and the first job
arrivals   jobs that come steadily          workflows orders, fan-outs, conversations
costs      calls and round trips per job
crash, shutdown, outbox, sustained, check   suite.py  all of them; suite.toml, benchmarks.md.in: its texts

versus.py  this tree against a commit       peers/    bare loops and other queues
tools/     what the benches are made of: servers, handlers, probes, figures

To add a bench, write a module with HELP, `arguments(parser)` and `run(options, say) -> Report`. List it in __main__.py
and suite.toml, and add a tiny run of it to tests/bench.

Always true: a figure is the median of several rounds, shown with the lowest and the highest. A throughput and its
baseline are measured in the same run, in turns. The output names the machine and the server's settings.
"""

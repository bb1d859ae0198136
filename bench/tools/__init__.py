"""What the benches are made of. Nothing here is a bench.

to run       ground.py (server, databases, turns), server.py (a PostgreSQL with fsync on), service.py (the service),
             ports.py (free ports), care.py (maintenance under load)
the work     jobs.py (handlers), workload.py (what jobs carry and do), waiting.py (jobs that wait in a step)
to measure   emptying.py (a backlog), calls.py (an enqueue's cost), machine.py (processor time, the hardware)
to compare   pgbench.py (plain SQL), starts.py (the clock that peers have too)
to show      stats.py (medians and spread), report.py, chart.py
"""

"""What the benches are made of. Nothing here is a bench.

to run       ground.py (server, databases, turns), server.py (a PostgreSQL with fsync on), service.py (the service),
             ports.py (free ports), care.py (maintenance under load)
the work     jobs.py (handlers), workload.py (what jobs carry and do), waiting.py (jobs that wait in a step)
to measure   emptying.py (the rate of a service), parts.py (a job's cost by part), calls.py (an
             enqueue's cost), hops.py (the parts of latency), machine.py (processor time, the hardware)
to compare   pgbench.py (plain SQL), publisher.py (a broker's bare client)
to show      stats.py (medians and spread), report.py, chart.py
"""

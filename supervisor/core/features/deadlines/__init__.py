"""Deadlines of a job: `start_within` cancels a job that starts too late, and `finish_within` marks a late job as dead.

The database sets a timer for each deadline and acts on it, so this feature has only sql/.

Always true: a job that is claimed after its deadline does not run. The claim flags it, and the executor reports it as
expired.

Elsewhere: running the timers (service/parent/maintenance/timers.py). The timeout of one run is not a deadline
(service/worker/running/executor.py, service/parent/workers/watchdogs/timeout_watchdog.py).
"""

"""Stores what a handler logs with its job, for `supervisor jobs logs` and the dashboard.

    1. A handler logs a line, in any thread.                                     core/runtime/log.py
    2. The worker keeps the first and last lines of each run.                    model.py
    3. It stores the logs of many runs in one statement, about once a second.    worker.py, queries.py, sql/

Always true: no job waits for its log to be stored, or fails because that is impossible. A job that logs nothing costs
nothing.

Elsewhere: the command (tools/cli/job_logs.py).
"""

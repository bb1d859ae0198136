"""Stores what a handler returns (`result_for=`), and lets applications wait for it.

    1. The worker stores the result when it acknowledges the job.                sql/
    2. An application waits with `job.result`, `result_of` or `Results`.         api.py
    3. The wait listens for a notification, and polls in case one is lost.       queries.py

Always true: a caller that stops waiting does not affect the job.

Elsewhere: the guide (docs/handlers.md#results); encoding a return value (core/model/return_values.py); the
acknowledgement (service/worker/results/result_writer.py).
"""

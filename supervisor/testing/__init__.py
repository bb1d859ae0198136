"""Test your jobs without a supervisor: run a handler, check what was enqueued, run due jobs, and simulate crashes.

    run(send_welcome, user_id=7)                          without a database; returns what the service would record
    assert_enqueued(conn, "email.welcome", {"user_id": 7})
    drain(conn)                                           runs the due jobs, in the caller's transaction
    survives(conn, fulfil.new_job(order_id=7))            a durable job ends the same, wherever its process dies
    why_not_strict(fulfil)                                the lines that cannot be replayed
    provide(http, FakeClient())                           handlers get this instead of what a start hook makes

`pytest_plugins = ["supervisor.testing.pytest"]` adds fixtures with a PostgreSQL that comes with the package.

Always true: payloads are encoded and decoded, and outcomes and retries are decided, by the code of the service. Nothing
here commits, so the caller's rollback undoes everything.

Elsewhere: how a handler is run (service/inline/); how `run` predicts the
record (run.py); the statements (supervisor/core/db/queries/testing.py); the page for users (docs/testing.md).
"""

from supervisor.service.inline.due_jobs import drain
from supervisor.service.inline.hooks import provide
from supervisor.service.inline.ran import Ran
from supervisor.testing.assertions import EnqueuedJob, assert_enqueued
from supervisor.testing.run import run, run_async, run_job, run_job_async
from supervisor.testing.survives import survives
from supervisor.tools.preflight.strictness import why_not_strict

__all__ = [
    "EnqueuedJob",
    "Ran",
    "assert_enqueued",
    "drain",
    "provide",
    "run",
    "run_async",
    "run_job",
    "run_job_async",
    "survives",
    "why_not_strict",
]

"""A job queue and workflow engine on PostgreSQL. Jobs are enqueued in the same transaction as your data.

The public names, by purpose:

* Define jobs: handler, Handler, Job, Batch, Backoff, Cron. A handler may raise Retry, Snooze, Unavailable, Cancel or
  Reject.
* Enqueue jobs: a handler's `.enqueue`, enqueue, enqueue_many, enqueue_batch, NewJob, Enqueued, EnqueuedBatch.
* Workflows: workflow, job.step, job.sleep, job.wait_for, job.receive, signal, send, Found, InDoubt.
* Parallel branches of a workflow: job.spawn, job.wait_all, job.wait_first, job.timeout, JobBranch.
* Failure handlers and compensation: Ended, EndedStep, job.undo.
* Hooks: on_worker_start, on_worker_stop, middleware, on_error, on_enqueue.
* Wait for a result: result_of, Results, Enqueued.result.
* Inspect jobs: get_job, list_jobs, summarize_workflows, job_stack, forecast, Forecast.
* Manage jobs: cancel_jobs, retry_jobs, reschedule_jobs, delete_jobs.
* Outbox and inbox: publish, publish_many, NewEvent, Published, inbox.
* Keep a subprocess running after its job: outlive.
* Find a tenant's Citus node: node_connection, node_of, CitusNode.
* Run a supervisor together with an application: supervisor_service.

Every producer imports this package, so it must stay quick to import. It does not load the supervisor's main loop,
logging or command line.
"""

import sys as _sys

from supervisor.core.patches.namesake import complete as _complete

_complete(_sys.modules[__name__])  # the names are listed in public.py

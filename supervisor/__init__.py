"""Background jobs in PostgreSQL: jobs commit with your data, a supervisor runs them.

The public names. Declaring:  handler, Handler, Job, Batch, Backoff, Cron; a handler raises Retry, Snooze,
Unavailable or Cancel.
Around jobs:  on_worker_start, on_worker_stop, middleware, on_error, on_enqueue.
Programs that are meant to stay:  outlive.
Enqueueing:  enqueue, enqueue_many, enqueue_batch, NewJob, Enqueued, EnqueuedBatch, or a handler's own `.enqueue`.
Jobs that go on where they stopped:  job.step, job.sleep, job.wait_for, job.receive; signal, send, Found, InDoubt.
Parts of such a job that run side by side:  job.spawn, job.wait_all, job.wait_first, job.timeout, JobBranch.
After a job that has ended badly:  Ended, EndedStep, job.undo.
When a job will run:  forecast, Forecast.
Waiting for what a job returns:  result_of, Results, or the `.result` of an Enqueued.
Looking at jobs:  get_job, list_jobs, job_stack.  Commands:  cancel_jobs, retry_jobs, reschedule_jobs, delete_jobs.
Events:  publish, publish_many, NewEvent, Published; at the other end inbox.
The Citus node of a tenant:  node_of, CitusNode.
Running a small service in an application:  supervisor_service.

Everything that declares or enqueues jobs imports this, so it stays light: nothing
of the service (its loop, its logs, its command line) is loaded from here.
"""

import sys as _sys

from supervisor.patches.namesake import complete as _complete

_complete(_sys.modules[__name__])  # the names are listed in public.py

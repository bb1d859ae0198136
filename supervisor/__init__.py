"""Background jobs in PostgreSQL: jobs commit with your data, a supervisor runs them.

The public names. Declaring:  handler, Handler, Job, Batch, Backoff, Cron; a handler raises Retry, Snooze,
Unavailable or Cancel.
Around jobs:  on_worker_start, on_worker_stop, middleware, on_error.
Programs that are meant to stay:  outlive.
Enqueueing:  enqueue, enqueue_many, enqueue_batch, NewJob, Enqueued, EnqueuedBatch, or a handler's own `.enqueue`.
Jobs that go on where they stopped:  job.step, job.sleep, job.wait_for; signal, Found, InDoubt.
When a job will run:  forecast, Forecast.
Waiting for what a job returns:  result_of, Results, or the `.result` of an Enqueued.
Events:  publish, publish_many, NewEvent, Published; at the other end inbox.
Running a small service in an application:  supervisor_service.

Everything that declares or enqueues jobs imports this, so it stays light: nothing
of the service (its loop, its logs, its command line) is loaded from here.
"""

from importlib import metadata as _metadata

from supervisor.runtime.pid1 import obey_early as _obey_early

_obey_early()  # before the slow imports


def _refuse_namesake() -> None:
    """Two distributions with the import name `supervisor` overwrite each other's files."""
    try:
        version = _metadata.version("supervisor")
    except _metadata.PackageNotFoundError:
        return
    raise ImportError(
        f"the PyPI package 'supervisor' {version} (the process-control system) is installed in this environment. "
        "It has the same import name as pg-supervisor and overwrites its files: uninstall both "
        "(pip uninstall supervisor pg-supervisor), then install pg-supervisor alone"
    )


_refuse_namesake()

from supervisor import errors  # noqa: E402
from supervisor.attached import supervisor_service  # noqa: E402
from supervisor.client.enqueueing import Enqueued, EnqueuedBatch, NewJob, enqueue, enqueue_batch, enqueue_many  # noqa: E402
from supervisor.client.forecasts import Forecast, forecast  # noqa: E402
from supervisor.client.inbox import inbox  # noqa: E402
from supervisor.client.publish import NewEvent, Published, publish, publish_many  # noqa: E402
from supervisor.client.results import Results, result_of  # noqa: E402
from supervisor.client.signals import signal  # noqa: E402
from supervisor.control.jobs import answer_step, cancel_jobs, release_order, retry_jobs  # noqa: E402
from supervisor.handler import Handler, Job, handler  # noqa: E402
from supervisor.model.backoff import Backoff  # noqa: E402
from supervisor.model.batch import Batch  # noqa: E402
from supervisor.model.cron import Cron  # noqa: E402
from supervisor.model.hooks import middleware, on_error, on_worker_start, on_worker_stop  # noqa: E402
from supervisor.model.outcome import Cancel, InDoubt, Retry, Snooze, Unavailable  # noqa: E402
from supervisor.model.outlive import outlive  # noqa: E402
from supervisor.model.steps import Found  # noqa: E402
from supervisor.runtime.version import VERSION as __version__  # noqa: E402

__all__ = [
    "Backoff",
    "Batch",
    "Cancel",
    "Cron",
    "Enqueued",
    "EnqueuedBatch",
    "Forecast",
    "Found",
    "Handler",
    "InDoubt",
    "Job",
    "NewEvent",
    "NewJob",
    "Published",
    "Results",
    "Retry",
    "Snooze",
    "Unavailable",
    "__version__",
    "answer_step",
    "cancel_jobs",
    "enqueue",
    "enqueue_batch",
    "enqueue_many",
    "errors",
    "forecast",
    "handler",
    "inbox",
    "middleware",
    "on_error",
    "on_worker_start",
    "on_worker_stop",
    "outlive",
    "publish",
    "publish_many",
    "release_order",
    "result_of",
    "retry_jobs",
    "signal",
    "supervisor_service",
]

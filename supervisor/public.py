"""The names that `from supervisor import ...` gives.

They are not in `__init__.py`, because the package of supervisord has a file of that name too, and may overwrite ours.

Elsewhere: how they get into the package (core/patches/namesake.py).
"""

from supervisor import errors
from supervisor.core.client.enqueueing import Enqueued, EnqueuedBatch, NewJob, enqueue, enqueue_batch, enqueue_many
from supervisor.core.client.event_response import EventResponse, event_response
from supervisor.core.client.inbox import inbox
from supervisor.core.client.messages import hand_on_messages, send, send_or_start
from supervisor.core.client.nodes import CitusNode, node_connection, node_of
from supervisor.core.client.publish import NewEvent, Published, publish, publish_many
from supervisor.core.client.signals import remove_signal, signal, signal_many
from supervisor.core.client.streams import server_sent_events, stream_of
from supervisor.core.control.correction import correct_job
from supervisor.core.control.jobs import (
    answer_step,
    cancel_jobs,
    compensate_jobs,
    delete_jobs,
    release_order,
    reschedule_jobs,
    retry_jobs,
)
from supervisor.core.control.reading import JobInfo, JobList, get_job, list_jobs
from supervisor.core.control.workflow_summary import WorkflowSummary, summarize_workflows
from supervisor.core.features.forecast.api import Forecast, forecast
from supervisor.core.features.results.api import Results, result_of
from supervisor.core.features.stacks.api import JobStack, job_stack
from supervisor.core.model.backoff import Backoff
from supervisor.core.model.batch import Batch
from supervisor.core.model.branches import JobBranch
from supervisor.core.model.child_job import ChildJob
from supervisor.core.model.cron import Cron
from supervisor.core.model.ended import Ended, EndedJob, EndedStep
from supervisor.core.model.hooks import middleware, on_enqueue, on_error, on_worker_start, on_worker_stop
from supervisor.core.model.job_views import AsyncJob, SyncJob
from supervisor.core.model.outcome import Cancel, InDoubt, Reject, Retry, Snooze, Unavailable
from supervisor.core.model.outlive import outlive
from supervisor.core.model.steps import Found
from supervisor.core.model.streams import Chunk, PartKept, StreamEnd, TakenBack
from supervisor.core.model.workflow import workflow
from supervisor.core.runtime.version import VERSION as __version__
from supervisor.handler import Handler, Job, handler
from supervisor.service.attached import supervisor_service

__all__ = [
    "AsyncJob",
    "Backoff",
    "Batch",
    "Cancel",
    "ChildJob",
    "Chunk",
    "CitusNode",
    "Cron",
    "Ended",
    "EndedJob",
    "EndedStep",
    "Enqueued",
    "EnqueuedBatch",
    "EventResponse",
    "Forecast",
    "Found",
    "Handler",
    "InDoubt",
    "Job",
    "JobBranch",
    "JobInfo",
    "JobList",
    "JobStack",
    "NewEvent",
    "NewJob",
    "PartKept",
    "Published",
    "Reject",
    "Results",
    "Retry",
    "Snooze",
    "StreamEnd",
    "SyncJob",
    "TakenBack",
    "Unavailable",
    "WorkflowSummary",
    "__version__",
    "answer_step",
    "cancel_jobs",
    "compensate_jobs",
    "correct_job",
    "delete_jobs",
    "enqueue",
    "enqueue_batch",
    "enqueue_many",
    "errors",
    "event_response",
    "forecast",
    "get_job",
    "hand_on_messages",
    "handler",
    "inbox",
    "job_stack",
    "list_jobs",
    "middleware",
    "node_connection",
    "node_of",
    "on_enqueue",
    "on_error",
    "on_worker_start",
    "on_worker_stop",
    "outlive",
    "publish",
    "publish_many",
    "release_order",
    "remove_signal",
    "reschedule_jobs",
    "result_of",
    "retry_jobs",
    "send",
    "send_or_start",
    "server_sent_events",
    "signal",
    "signal_many",
    "stream_of",
    "summarize_workflows",
    "supervisor_service",
    "workflow",
]

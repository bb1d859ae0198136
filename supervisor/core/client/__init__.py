"""The functions that producers call: enqueueing jobs, sending signals and messages, and publishing events.

The names listed here are public names of the package.
"""

from supervisor.core.client.enqueueing import Enqueued, EnqueuedBatch, NewJob, enqueue, enqueue_batch, enqueue_many

__all__ = ["Enqueued", "EnqueuedBatch", "NewJob", "enqueue", "enqueue_batch", "enqueue_many"]

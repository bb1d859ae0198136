"""What an application calls: enqueueing, results, signals, events.

The names listed here are public names of the package.
"""

from supervisor.client.enqueueing import Enqueued, EnqueuedBatch, NewJob, enqueue, enqueue_batch, enqueue_many

__all__ = ["Enqueued", "EnqueuedBatch", "NewJob", "enqueue", "enqueue_batch", "enqueue_many"]

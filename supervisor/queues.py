"""Pause and resume queues, and set their concurrency and rate limits.

This is the public import path. The implementation is in core/features/queue_limits/api.py.
"""

from supervisor.core.features.queue_limits.api import (
    QueueSettings,
    pause_queue,
    queue_settings,
    resume_queue,
    set_queue,
    unset_queue,
)

__all__ = ["QueueSettings", "pause_queue", "queue_settings", "resume_queue", "set_queue", "unset_queue"]

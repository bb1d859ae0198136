"""Pause and resume queues, and set their concurrency and rate limits.

This is the public import path. The implementation is in control/queues.py.
"""

from supervisor.control.queues import QueueSettings, pause_queue, queue_settings, resume_queue, set_queue, unset_queue

__all__ = ["QueueSettings", "pause_queue", "queue_settings", "resume_queue", "set_queue", "unset_queue"]

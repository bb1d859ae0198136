"""Pause queues, or limit them: how many jobs run at one time, and how many start in a period.

This is the public path. The code is in control/queues.py.
"""

from supervisor.control.queues import QueueSettings, pause_queue, queue_settings, resume_queue, set_queue, unset_queue

__all__ = ["QueueSettings", "pause_queue", "queue_settings", "resume_queue", "set_queue", "unset_queue"]

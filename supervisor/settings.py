"""A supervisor's settings, which are read and validated at startup and do not change while it runs.

This is the public import path. The code is in core/settings/.
"""

from supervisor.core.settings.document import document
from supervisor.core.settings.environment import variable
from supervisor.core.settings.fields import PREFETCH, PREFETCH_SHORT
from supervisor.core.settings.rules import Settings, unknown_variables
from supervisor.core.settings.values import ALL_QUEUES, QueueWeight, is_loopback, parse_queues

__all__ = [
    "ALL_QUEUES",
    "PREFETCH",
    "PREFETCH_SHORT",
    "QueueWeight",
    "Settings",
    "document",
    "is_loopback",
    "parse_queues",
    "unknown_variables",
    "variable",
]

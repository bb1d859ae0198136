"""Change the limit of a concurrency key or a rate key for queued jobs.

This is the public import path. The implementation is in core/features/keys/api.py.
"""

from supervisor.core.features.keys.api import LimitChange, set_key_limit

__all__ = ["LimitChange", "set_key_limit"]

"""Inspect and control dependencies (`needs=`): list the unavailable ones, and block or release their jobs.

This is the public import path. The implementation is in core/features/needs/api.py.
"""

from supervisor.core.features.needs.api import Need, close_need, needs, open_need

__all__ = ["Need", "close_need", "needs", "open_need"]

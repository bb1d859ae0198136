"""Dry runs of retries: find out what would happen to dead jobs, without changing the database.

This is the public import path. The code is in tools/rehearsal/.
"""

from supervisor.tools.rehearsal.caller import (
    BLIND_SPOT,
    ENDS,
    GOOD,
    Alike,
    RehearsalFailed,
    Rehearsed,
    grouped,
    rehearse,
    sample,
    traces,
)

__all__ = [
    "BLIND_SPOT",
    "ENDS",
    "GOOD",
    "Alike",
    "RehearsalFailed",
    "Rehearsed",
    "grouped",
    "rehearse",
    "sample",
    "traces",
]

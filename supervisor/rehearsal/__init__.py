"""Rehearse retries: find out how dead jobs would end, without a trace in the database.

This is the public path. The code is in rehearsal/caller.py.
"""

from supervisor.rehearsal.caller import (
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

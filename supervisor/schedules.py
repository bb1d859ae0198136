"""Add, list, change, pause and remove schedules at run time, without restarting a supervisor.

This is the public import path. The implementation is in core/features/cron/api.py and backfill.py.
"""

from supervisor.core.features.cron.api import (
    Added,
    add_schedule,
    next_ticks,
    pause_schedule,
    remove_schedule,
    resume_schedule,
    run_schedule,
    schedules,
    set_schedule,
    unset_schedule,
)
from supervisor.core.features.cron.backfill import Backfill, BackfillRun, backfill_schedule
from supervisor.core.features.cron.queries import Schedule
from supervisor.core.model.options import ScheduledOptions

__all__ = [
    "Added",
    "Backfill",
    "BackfillRun",
    "Schedule",
    "ScheduledOptions",
    "add_schedule",
    "backfill_schedule",
    "next_ticks",
    "pause_schedule",
    "remove_schedule",
    "resume_schedule",
    "run_schedule",
    "schedules",
    "set_schedule",
    "unset_schedule",
]

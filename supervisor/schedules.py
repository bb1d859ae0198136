"""Add schedules while supervisors run, list all entries with their next runs, and give commands for them.

This is the public path. The code is in control/schedules.py.
"""

from supervisor.control.schedules import (
    Added,
    Schedule,
    ScheduledOptions,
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

__all__ = [
    "Added",
    "Schedule",
    "ScheduledOptions",
    "add_schedule",
    "next_ticks",
    "pause_schedule",
    "remove_schedule",
    "resume_schedule",
    "run_schedule",
    "schedules",
    "set_schedule",
    "unset_schedule",
]

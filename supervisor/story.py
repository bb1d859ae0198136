"""Read a job's event history: what happened to the job, and when.

This is the public import path. The implementation is in core/control/story.py.
"""

from supervisor.core.control.handler_steps import HandlerStep, steps_of
from supervisor.core.control.story import Step, Story, tell
from supervisor.core.control.time_spent import Period

__all__ = ["HandlerStep", "Period", "Step", "Story", "steps_of", "tell"]

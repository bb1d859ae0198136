"""The story of one job: what happened to it, event by event, from the database.

This is the public path. The code is in control/story.py.
"""

from supervisor.control.handler_steps import HandlerStep, steps_of
from supervisor.control.story import Step, Story, tell
from supervisor.control.time_spent import Period

__all__ = ["HandlerStep", "Period", "Step", "Story", "steps_of", "tell"]

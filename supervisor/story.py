"""The story of one job: what happened to it, event by event, from the database.

This is the public path. The code is in control/story.py.
"""

from supervisor.control.story import HandlerStep, Step, Story, steps_of, tell

__all__ = ["HandlerStep", "Step", "Story", "steps_of", "tell"]

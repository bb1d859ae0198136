"""A scenario is a function that takes a side (sides.py) and returns the effects that it has seen."""

from collections.abc import Callable
from typing import NamedTuple


class Scenario(NamedTuple):
    play: Callable
    expected: dict
    """The effects on Celery. The supervisor must have the same, except for `differs`."""
    differs: dict
    """By the name of an entry in the list of `supervisor check`: the effects that it changes on the supervisor."""
    sentry: dict
    """Further effects on both sides if Sentry is on."""


SCENARIOS = {}


def scenario(expected, *, differs=None, sentry=None):
    def register(play):
        SCENARIOS[play.__name__] = Scenario(play, expected, differs or {}, sentry or {})
        return play

    return register


def histories(side, *task_ids):
    """For each task, what it has noted, and then its state."""
    return {task_id: [*side.notes(task_id), side.call("outcome", task_id)] for task_id in task_ids}


def sentry_errors(side, count):
    """The effect "Sentry", when *count* errors have arrived there. Nothing if Sentry is off."""
    if side.sentry is None:
        return {}
    side.wait(lambda: len(side.sentry.errors()) >= count, f"Sentry has {count} errors")
    return {"Sentry": sorted(side.sentry.errors())}


RAN = ["ran", "SUCCESS"]
FINISHED = ["started", "finished", "finally", "SUCCESS"]

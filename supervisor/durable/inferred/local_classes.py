"""Finds the class of a stored error among the handler's variables, if a function has defined it.

Changes: nothing. It reads the variables of the functions that have asked for the step.

For: handlers with steps that are not strict.

Why: runs of one handler side by side each define the class, and each catches only its own.

Without it: the error gets the newest class of that name, which `except` may not catch. Define the class at the top of
its module.
"""

import inspect
from collections.abc import Iterator

from supervisor.patches import Patch

patch = Patch(__name__)


def variables_in(module: str) -> Iterator[object]:
    """The values of the variables of those callers that are functions of *module*."""
    frame = inspect.currentframe() if patch.on else None
    while frame := frame and frame.f_back:
        if frame.f_globals.get("__name__") == module:
            yield from list(frame.f_locals.values())


@patch.probe
def _finds_a_variable() -> bool:
    wanted = object()
    return wanted in variables_in(__name__)

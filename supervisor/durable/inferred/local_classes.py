"""Finds the class of a recorded exception among the handler's variables, if it was defined inside a function.

Changes: nothing. It reads the local variables of the functions that called the step.

For: handlers that use steps and are not strict.

Why: concurrent runs of one handler each define their own class, and each run catches only its own.

Without it: the exception gets the newest class of that name, which `except` may not catch. Define the class at module
level.
"""

import inspect
from collections.abc import Iterator

from supervisor.patches import Patch

patch = Patch(__name__)


def variables_in(module: str) -> Iterator[object]:
    """Yield the values of the local variables of every calling function that belongs to *module*."""
    frame = inspect.currentframe() if patch.on else None
    while frame := frame and frame.f_back:
        if frame.f_globals.get("__name__") == module:
            yield from list(frame.f_locals.values())


@patch.probe
def _finds_a_variable() -> bool:
    wanted = object()
    return wanted in variables_in(__name__)

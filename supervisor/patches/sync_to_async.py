"""Ends the transaction of a step in the thread in which asgiref runs its function.

Changes: nothing that others see. It copies the object that `sync_to_async` has returned, and sets `func` of the copy.

For: Steps whose function is `sync_to_async(function)`.

Why: Django's transaction belongs to that thread, and asgiref does not say which thread an object would choose.

Without it: `job_atomic` commits at the end of its block, before the step's value. If the process dies between the two,
the job stops until `supervisor jobs answer` gives the value. `step_transaction` needs the function itself.
"""

from collections.abc import Callable
from copy import copy
from functools import partial
from typing import Any, cast

from supervisor.patches import Patch

patch = Patch(__name__)


def surrounded(function: Callable[..., Any], around: Callable[..., Any]) -> Callable[..., Any] | None:
    """If *function* is `sync_to_async(plain)`: one like it that calls `around(plain)`."""
    if type(function).__name__ != "SyncToAsync" or not patch.on:
        return None
    patch.apply()
    like: Any = copy(function)
    like.func = partial(around, like.func)
    return cast("Callable[..., Any]", like)


@patch.probe
async def _calls_ours() -> bool:
    from asgiref.sync import sync_to_async

    like = surrounded(sync_to_async(object, thread_sensitive=False), repr)
    return like is not None and await like() == repr(object)

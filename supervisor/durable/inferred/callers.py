"""Inspects the stack to tell whether the application or a library called a patched function.

Elsewhere: the patches that use this (branch_tasks.py, branch_threads.py, time_limits.py).
"""

import sys
from collections.abc import Collection
from types import FrameType
from typing import Any, Final

from supervisor.durable.branches.tree import Branch, follow
from supervisor.runtime.libraries import is_library

_OURS: Final = tuple(f"{__package__}.{name}" for name in ("branch_tasks", "branch_threads", "time_limits"))
_FORWARDER: Final = "supervisor.worker.running.django_thread"  # has the loop's `run_in_executor` in a Django worker
_WRAPPERS: Final = frozenset({"sentry_sdk", "opentelemetry", "ddtrace", "wrapt"})
_BETWEEN: Final = _WRAPPERS | {"asyncio", "anyio", "concurrent", "contextlib", "threading"}
"""Packages that start a task, a thread or a timer for their caller."""


def by_application(branch: Branch) -> bool:
    """Return whether the patched function that calls this was called by application code."""
    caller = _up_to_caller(_BETWEEN)[-1]
    if _begins_branch(caller):  # the branch itself is a function of such a package
        return branch.own
    return not is_library(caller.f_globals, branch.tree.package)


def starts_for_library(package: str) -> bool:
    """Whether a library has called `Thread.start`, as a pool does."""
    return is_library(_up_to_caller(_WRAPPERS)[-1].f_globals, package)


def as_completed_of() -> Any:
    """Return the argument of `as_completed` if that function called the task factory, and otherwise None."""
    frames = _up_to_caller(_BETWEEN)[:-1]
    return next((one.f_locals.get("fs", ()) for one in frames if one.f_code.co_qualname == "as_completed"), None)


def _up_to_caller(between: Collection[str]) -> list[FrameType]:
    """Return the frames of the patch and of the packages in *between*, followed by their caller's frame."""
    frames = [frame := sys._getframe(2)]
    while frame.f_back is not None and not _begins_branch(frame):
        module = str(frame.f_globals.get("__name__"))
        if module not in _OURS and module != _FORWARDER and module.partition(".")[0] not in between:
            break
        frames.append(frame := frame.f_back)
    return frames


def _begins_branch(frame: FrameType) -> bool:
    code = frame.f_code
    return code is follow.__code__ or (code.co_name == "_in_thread" and frame.f_globals.get("__name__") in _OURS)

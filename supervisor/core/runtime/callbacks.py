"""A list of functions that an object calls when something happens.

    on_ready: Callbacks[[Worker]] = Callbacks()
    on_ready.add(greet)        a listener, which may be created after the list's owner
    on_ready(worker)           calls greet(worker)

Always true: they are called in the order in which they were added, at once, in the caller's task.
"""

from collections.abc import Callable


class Callbacks[**P]:
    """Functions that take the same arguments."""

    def __init__(self) -> None:
        self._callbacks: list[Callable[P, object]] = []

    def add(self, callback: Callable[P, object]) -> None:
        """Call *callback* too, after those that were added before."""
        self._callbacks.append(callback)

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> None:
        for callback in self._callbacks:
            callback(*args, **kwargs)

"""Detects a step or wait that was called without `await`.

Such a coroutine never starts. This is detected when the calling branch discards it, or when the handler returns.

Always true: a coroutine that was abandoned because of an error or a cancellation is not reported.

`tree.upsets` counts the cancellations and delivered errors of the run.
"""

import weakref
from collections.abc import Coroutine
from functools import partial
from typing import Any

from supervisor.errors import InvalidStep
from supervisor.workflows.branches.tree import here, running
lazy from supervisor.workflows.branches.conductor import Conductor
lazy from supervisor.workflows.journal.call import Call


class UnawaitedCalls:
    """Tracks the coroutines of a run's calls until they start."""

    def __init__(self, conductor: Conductor) -> None:
        self._run = conductor.run
        self._tree = conductor.tree
        self._unstarted = conductor.tree.unawaited
        self.discarded_call: Call | None = None

    def add(self, call: Call, coroutine: Coroutine[Any, Any, Any]) -> Coroutine[Any, Any, Any]:
        """Track and return *coroutine*, which the handler gets for *call*."""
        call.coroutine_id = key = id(coroutine)
        self._unstarted[key] = (call, self._tree.upsets, weakref.ref(coroutine, partial(self._on_discarded, key)))
        return coroutine

    def mark_started(self, call: Call) -> None:
        """Stop tracking the coroutine of *call*, which has started."""
        self._unstarted.pop(call.coroutine_id, None)

    def _on_discarded(self, key: int, _: object) -> None:
        call, upsets, _ = self._unstarted.pop(key, (None, 0, None))
        if call is not None and upsets == self._tree.upsets and running.get(here()) is call.branch:
            self.discarded_call = self.discarded_call or call

    def error(self, *, at_the_end: bool = False) -> InvalidStep | None:
        """Return the error for a missing `await`, if any. With *at_the_end*, undiscarded coroutines count too."""
        call = self.discarded_call
        if call is None and at_the_end and self._unstarted:
            call = next(
                (call for call, upsets, _ in list(self._unstarted.values()) if upsets == self._tree.upsets), None
            )
        if call is None:
            return None
        return InvalidStep(self._run.job.kind, call.name, "it never ran: in an async handler, write `await` before it")

    def close(self) -> None:
        """Close the coroutines that never started, so that Python does not warn about them."""
        unstarted = list(self._unstarted.values())
        self._unstarted.clear()
        for _, _, reference in unstarted:
            if (coroutine := reference()) is not None:
                coroutine.close()

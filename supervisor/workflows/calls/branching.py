"""The calls for branches and timeouts: `job.spawn`, `wait_all`, `wait_first` and `timeout`.

Elsewhere: their implementation (spawn.py, timeout.py).
"""

import math
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, NoReturn

from supervisor.core.model.items import Item
from supervisor.core.model.job_options import MAX_DELAY_S, Seconds, check_int, check_timeout
from supervisor.core.model.payload import check_key
from supervisor.core.model.steps import MAX_STEP_NAME_BYTES, MAX_STEPS
from supervisor.workflows.calls.caller import StepCaller
from supervisor.workflows.calls.spawn import SpawnedBranch, SpawnedBranches, WaitAll, WaitAllWithErrors, WaitFirst
from supervisor.workflows.calls.timeout import TimeoutBlock
from supervisor.workflows.journal.call import TIMER, Call
from supervisor.workflows.journal.origin import hash_of


class Branching(StepCaller):
    """The part of the step API for branches and timeouts."""

    _spawns: SpawnedBranches | None = None

    @property
    def spawns(self) -> SpawnedBranches:
        """The branches that `job.spawn` has started. Creating this on first use is thread-safe."""
        return self._spawns or vars(self).setdefault("_spawns", SpawnedBranches(self))

    def spawn(
        self, name: str, function: Callable[..., Any], args: tuple[Any, ...], item: Item | None, limit: int | None
    ) -> SpawnedBranch:
        """Start *function* as a branch."""
        self._checked(str(name)[:100], check_key, "its name", name, MAX_STEP_NAME_BYTES)
        if not callable(function):
            self.refuse(name, "pass the function and its arguments, without calling it: spawn(name, function, *args)")
        max_running = math.inf if limit is None else self._checked(name, check_int, "limit", limit, 1, MAX_STEPS)
        item_digest = "" if item is None else "~" + hash_of(f"{self.run.job.id} {self._check_item(name, item)}")
        return self.spawns.spawn(name, partial(function, *args), item, item_digest, max_running)

    def wait_all(self, branches: Iterable[object], *, return_exceptions: bool) -> Any:
        """Wait until all *branches* have finished, and return their results."""
        return self.spawns.join("wait_all", branches, WaitAllWithErrors if return_exceptions else WaitAll)

    def wait_first(self, branches: Iterable[object]) -> Any:
        """Wait until one of *branches* has finished, and return that branch."""
        return self.spawns.join("wait_first", branches, WaitFirst)

    def timeout(self, duration: Seconds, item: Item | None) -> TimeoutBlock:
        """A block that is interrupted after *duration*."""
        seconds = self._checked("timeout", check_timeout, "duration", duration, MAX_DELAY_S)
        checked_item = self._check_item("timeout", item)
        return TimeoutBlock(self.spawns, seconds, checked_item, self._count_use(TIMER, checked_item))

    def _stranger(self, name: str) -> NoReturn:
        if self._spawns is not None and any(spawned.name == name for spawned in self._spawns.all):
            remedy = "write `job.wait_all(branches)` or `job.wait_first(branches)` in the handler or in a branch"
            self.refuse(
                name,
                "this branch is awaited by a task that `job.spawn` did not start, as in `asyncio.gather`. Instead, "
                f"{remedy}",
            )
        super()._stranger(name)

    def forget_values(self) -> None:
        super().forget_values()
        if self._spawns is not None:
            self._spawns.forget_values()

    def unread_error(self) -> BaseException | None:
        """Return the error of a spawned branch that nothing has awaited."""
        return None if self._spawns is None else self._spawns.unread_error()

    def unnoticed_messages(self) -> list[Call]:
        """Return the messages that branches received, but that the handler never collected."""
        return [] if self._spawns is None else self._spawns.unread_messages()

    def _obstacle_in_branches(self) -> Callable[[], NoReturn] | None:
        """Return a function that raises, if a spawned branch is still running or has an unread error."""
        if (unread_error := self.unread_error()) is not None:

            def raise_unread_error() -> NoReturn:
                raise unread_error

            return raise_unread_error
        for spawned in () if self._spawns is None else self._spawns.all:
            if spawned.ended_at == math.inf and not spawned.is_cancelled:
                return partial(
                    self.refuse,
                    spawned.name,
                    "job.transaction() would finish the job while this branch is still running. Wait for the "
                    "branch or cancel it first",
                )
        return None

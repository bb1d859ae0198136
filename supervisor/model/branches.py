"""What `job.spawn` and `job.timeout` return.

Elsewhere: how they work (durable/calls/spawn.py, durable/calls/timeout.py).
"""

from collections.abc import Generator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    Result_co = TypeVar("Result_co", covariant=True, default=Any)  # so that the type argument may be left out
else:
    from typing import TypeVar

    Result_co = TypeVar("Result_co", covariant=True)


class JobBranch(Protocol[Result_co]):
    """A part of a handler that runs beside the others. `job.spawn` starts one. `await branch` gives its `result`.

    Attributes:
        name, item: As they were given to `job.spawn`.
    """

    name: str
    item: Any

    def result(self) -> Any:
        """Wait for its end, and return what its function has returned, or raise what that has raised.

        Raises:
            BranchCancelled: It was cancelled.
        """
        ...

    def cancel(self) -> None:
        """Interrupt it as `job.timeout` does, and the branches that it has started. This does not wait for its end.

        It may still make steps in `finally`. A branch that ends without another call of `job` keeps its result.
        """
        ...

    def __await__(self) -> Generator[Any, None, Result_co]: ...


class TimeLimit(AbstractContextManager[None, None], AbstractAsyncContextManager[None, None], Protocol):
    """A block with a time limit: `async with` in an async handler, `with` in a plain one."""

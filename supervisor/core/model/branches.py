"""The return types of `job.spawn` and `job.timeout`.

Elsewhere: how they work (workflows/calls/spawn.py, workflows/calls/timeout.py).
"""

from collections.abc import Generator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, Protocol, TypeVar

Result_co = TypeVar("Result_co", covariant=True, default=Any)  # so that the type argument may be left out


class JobBranch(Protocol[Result_co]):
    """A concurrent branch of a workflow, as returned by `job.spawn`.

    To get its result, use `await branch` in an async workflow, or `branch.result()` in a synchronous one.

    Attributes:
        name, item: The values that were passed to `job.spawn`.
    """

    name: str
    item: Any

    def result(self) -> Any:
        """Wait for the branch to finish, and return its function's result or raise its exception.

        Raises:
            BranchCancelled: The branch was cancelled.
        """
        ...

    def cancel(self) -> None:
        """Cancel the branch, its own branches and the child jobs that they gather, without waiting for them to stop.

        The branch is interrupted in its current or next call to a `job` method, as with `job.timeout`. It can still run
        steps in a `finally` block. If it returns without calling another `job` method, it keeps its result.
        """
        ...

    def __await__(self) -> Generator[Any, None, Result_co]: ...


class TimeLimit(AbstractContextManager[None, None], AbstractAsyncContextManager[None, None], Protocol):
    """The context manager that `job.timeout` returns. Use `async with`, or `with` in a synchronous workflow."""

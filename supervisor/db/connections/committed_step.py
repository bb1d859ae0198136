"""A dummy connection that skips the block of a `step_transaction` which an earlier run has committed.

    async with job.step_transaction("reserve") as conn:
        await conn.execute(...)        <- the first use raises AlreadyCommitted, which ends the block

Python cannot skip the body of a `with` block. So the body runs until it first uses the connection, and cannot write.

Always true: any use raises AlreadyCommitted. It is not an Exception, so handlers do not catch it by accident. Functions
that take a psycopg connection, such as `enqueue`, accept these objects and so leave the block too.

Elsewhere: the block (durable/calls/transaction.py).
"""

from typing import Any, Self

from psycopg import AsyncConnection, Connection


class AlreadyCommitted(BaseException):
    """The block was committed in an earlier run. The block itself catches this."""


class _Committed:
    """The base of the dummy connections, which are never connected."""

    @classmethod
    def make(cls) -> Self:
        """Return an instance, without connecting."""
        return object.__new__(cls)

    def __getattribute__(self, name: str) -> Any:
        if name == "__class__":
            return type(self)
        raise AlreadyCommitted

    def __del__(self, *_: object) -> None:
        """Skip psycopg's finalizer, which would inspect the missing connection."""


class CommittedConnection(_Committed, Connection[Any]):
    """The dummy connection for a synchronous handler."""


class AsyncCommittedConnection(_Committed, AsyncConnection[Any]):
    """The dummy connection for an async handler."""

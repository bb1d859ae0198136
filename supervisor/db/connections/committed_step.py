"""What a handler gets as its connection in a step that an earlier run has committed.

    async with job.step_transaction("reserve") as conn:
        await conn.execute(...)        <- the first use raises AlreadyCommitted, which ends the block

Python cannot skip the body of a `with` block. So the body runs up to here, and nothing in it can write again.

Always true: any use raises AlreadyCommitted. It is not an Exception, so handlers do not catch it by accident. Functions
that take a psycopg connection, such as `enqueue`, accept these objects and so end the block too.

Elsewhere: the block (durable/calls/transaction.py).
"""

from typing import Any, Self

from psycopg import AsyncConnection, Connection


class AlreadyCommitted(BaseException):
    """The block was committed in an earlier run. The block itself catches this."""


class _Committed:
    """Stands for a connection. It is never connected."""

    @classmethod
    def make(cls) -> Self:
        """Return an instance, without connecting."""
        return object.__new__(cls)

    def __getattribute__(self, name: str) -> Any:
        if name == "__class__":
            return type(self)
        raise AlreadyCommitted

    def __del__(self, *_: object) -> None:
        """Do nothing: the driver would look at a connection that is not there."""


class CommittedConnection(_Committed, Connection[Any]):
    """What a plain handler gets."""


class AsyncCommittedConnection(_Committed, AsyncConnection[Any]):
    """What an `async def` handler gets."""

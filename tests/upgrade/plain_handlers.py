"""A handler that every release can run."""

from supervisor import handler


@handler("t.noop")
async def noop() -> None:
    """Do nothing."""

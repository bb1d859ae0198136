"""The handlers of a second service on the same database, and of its next release."""

import os

from supervisor import handler


@handler("o.noop")
async def noop() -> None:
    """Do nothing."""


if os.environ.get("OTHER_RELEASE") == "next":

    @handler("o.added")
    async def added() -> None:
        """Do nothing, in a new way."""

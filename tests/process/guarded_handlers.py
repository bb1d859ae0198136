"""Empty handlers, of which one allows no crash."""

from supervisor import handler


@handler("g.once", max_crashes=0)
async def once() -> None: ...


@handler("g.other")
async def other() -> None: ...

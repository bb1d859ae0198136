"""The handler of the jobs that wait in stored-0.1.0.sql.gz."""

from supervisor import handler


@handler("rel.ok", result_for=86400)
async def ok(n: int, text: str = "") -> dict[str, object]:
    return {"n": n, "text": text}

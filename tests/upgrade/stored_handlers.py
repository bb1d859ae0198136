"""The handlers of the jobs that wait in the dumps. Their steps must keep the names and types that are stored there."""

from datetime import date, timedelta
from decimal import Decimal

from supervisor import InDoubt, Job, handler
from tests.support.handlers import record


@handler("rel.ok", result_for=86400)
async def ok(n: int, text: str = "") -> dict[str, object]:
    return {"n": n, "text": text}


async def price(job: Job, n: int) -> tuple[Decimal, date]:
    record(job, "price ran again")
    return Decimal("19.90") * n, date(2026, 12, 24)


async def charge(job: Job, n: int) -> int:
    record(job, "charge ran again")
    return 0


async def cannot_tell(job: Job, n: int) -> int | None:
    raise InDoubt("the provider cannot tell")


@handler("rel.part", queue="parts")
async def part(job: Job, n: int) -> int:
    record(job, f"part {n}")
    return n * n


@handler("rel.order", result_for=86400)
async def order(job: Job, n: int, waits: str) -> None:
    prices = [await job.step("price", price, job, n + more) for more in range(2)]
    if waits == "signal":
        got = await job.wait_for(f"approval:{n}")
    elif waits == "jobs":
        got = await job.gather("parts", [part.new_job(number) for number in range(3)])
    elif waits == "sleep":
        got = await job.sleep("rest", timedelta(days=3000))
    else:
        got = await job.step("charge", charge, job, n, find=cannot_tell)
    # Strings could not be summed or formatted like this: the stored values have their types again.
    record(job, f"{sum(amount for amount, _ in prices)} on {prices[0][1]:%d.%m.%Y}, {waits}: {got}")


@handler("rel.mail", needs="smtp", fair_key="tenant:{tenant}", result_for=86400)
async def mail(job: Job, tenant: int, text: str) -> None:
    record(job, text)

"""Handlers that write each effect into the table `ledger`, exactly once."""

from typing import Any

from supervisor import Job, handler, publish


def book(conn: Any, effect: str) -> None:
    conn.execute("insert into ledger (effect) values (%s)", [effect])


@handler("order", ordering_key="customer:{customer}", rate_key="shop", rate_limit=500, rate_period=1)
def order(job: Job, n: int, customer: int, topic: str) -> None:
    job.step_transaction("reserve", book, f"reserved {n}")
    if n % 10 == 9:
        job.wait_for("moved")
    with job.transaction() as conn:
        book(conn, f"shipped {n}")
        publish(conn, topic, {"n": n}, key=str(customer))


@handler("invoice")
def invoice(job: Job, n: int) -> None:
    with job.transaction() as conn:
        book(conn, f"invoiced {n}")


@handler("tick", every=1)
def tick(job: Job) -> None:
    with job.transaction() as conn:
        book(conn, f"tick {job.headers['tick']}")

"""The rows of `bench options`: what each runs, what it is compared with, and how its effects are checked.

A check is a query that returns true if the *jobs* of a measurement, with ids from *first* on, did what the row says.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from bench.tools import floors, jobs
from supervisor.core.model.handler import Handler


@dataclass(frozen=True, slots=True)
class Row:
    """One kind of job.

    Attributes:
        size: Its jobs in a round. They take a second or two.
        base: The row whose rate this one's is divided by.
        least: The share that is aimed at.
        options: Those of each job. Keys name the argument `account`, which has *keys* different values.
        floor: The loop that runs instead of the service.
        bulk: The clock runs while the jobs are added, and nothing runs them.
        logs: Its lines must all be in the service's log too.
    """

    title: str
    size: int
    checks: tuple[str, ...]
    base: str | None = None
    least: float | None = None
    handler: Handler[...] = jobs.for_account
    options: Mapping[str, Any] = field(default_factory=dict)
    keys: int = 1
    floor: str | None = None
    bulk: bool = False
    logs: bool = False

    @property
    def waits(self) -> bool:
        """Whether each job waits for round trips of its own. Then a delay makes the row several times as slow."""
        return self.floor is not None or (self.base is not None and ROWS[self.base].floor is not None)


def _each(source: str) -> str:
    return f"select count(*) = %(jobs)s from {source}"


_DONE: Final = _each("supervisor.history where id >= %(first)s and attempts = 1")
_REMOVED: Final = "select not exists (select from plain_job)"
_WRITTEN: Final = "select count(*) = %(jobs)s and count(distinct n) = %(jobs)s from effect"
_IN_ORDER: Final = (
    "select bool_and(finished_at >= before) is not false from ("
    " select finished_at, lag(finished_at) over (partition by id %% %(keys)s order by id) as before"
    " from supervisor.history where id >= %(first)s) h"
)
# Runs whose ends are stored by one statement have held their permits at the same time.
_WITHIN_LIMIT: Final = (
    "select max(ended) <= %(concurrency_limit)s from (select count(*) as ended from supervisor.history"
    " where id >= %(first)s group by id %% %(keys)s, finished_at) h"
)
_WITHIN_RATE: Final = (
    "select bool_and(ended >= began + (runs - 1) * interval '1 s' * %(rate_period)s / %(rate_limit)s) from ("
    " select count(*) as runs, min(created_at) as began, max(finished_at) as ended from supervisor.history"
    " where id >= %(first)s group by id %% %(keys)s) h"
)
_ORDERED: Final = {"ordering_key": "account:{account}"}

ROWS: Final = {
    "empty": Row("nothing (empty)", 40_000, (_DONE,)),
    "transaction-floor": Row("floor: psycopg alone", 3_000, (_REMOVED, _WRITTEN), floor=floors.TRANSACTION),
    "transaction": Row(
        "`job.transaction()` and one insert", 3_000, (_DONE, _WRITTEN), "transaction-floor", 0.7, jobs.write
    ),
    "step": Row(
        "one step", 8_000, (_DONE, _each("supervisor.history where id >= %(first)s and steps::text like '%%done%%'")),
        "empty", 0.15, jobs.one_step,
    ),
    "exception": Row(
        "an exception (dead at once)", 8_000,
        (_each("supervisor.dead_letter where id >= %(first)s and last_error like 'ValueError: order %%'"),),
        "empty", 0.25, jobs.fail,
    ),
    "order": Row("`ordering_key`, 1,000 keys", 10_000, (_DONE, _IN_ORDER), "empty", 0.3, options=_ORDERED, keys=1_000),
    "order-floor": Row("floor: claim and delete one row", 1_000, (_REMOVED,), floor=floors.ONE_BY_ONE),
    "order-one": Row("`ordering_key`, one key", 1_000, (_DONE, _IN_ORDER), "order-floor", 0.7, options=_ORDERED),
    "concurrency": Row(
        "`concurrency_key`, 100 keys, 5 each", 10_000, (_DONE, _WITHIN_LIMIT), "empty", 0.4,
        options={"concurrency_key": "account:{account}", "concurrency_limit": 5}, keys=100,
    ),
    "concurrency-one": Row(
        "`concurrency_key`, one key, 40", 8_000, (_DONE, _WITHIN_LIMIT), "empty", 0.25,
        options={"concurrency_key": "account:{account}", "concurrency_limit": 40},
    ),
    "rate": Row(
        "`rate_key`, 1,000 keys, 50 a second each", 8_000, (_DONE, _WITHIN_RATE), "empty", 0.25,
        options={"rate_key": "account:{account}", "rate_limit": 50, "rate_period": 1}, keys=1_000,
    ),
    "log": Row(
        "one log line", 20_000,
        (_DONE, _each("supervisor.run_log where job_id >= %(first)s and lines like '%% was sent%%'")),
        "empty", 0.5, jobs.tell, logs=True,
    ),
    "bulk": Row("bulk enqueue", 10_000, (_each("supervisor.job where id >= %(first)s"),), bulk=True),
    "bulk-unique": Row(
        "bulk enqueue with `unique_key`", 10_000,
        (_each("supervisor.job where id >= %(first)s and unique_key = 'job:' || (payload ->> 'n')"),),
        "bulk", 0.5, options={"unique_key": "job:{n}"}, bulk=True,
    ),
    "bulk-fair": Row(
        "bulk enqueue with `fair_key`, 100 keys", 10_000,
        (_each("supervisor.job where id >= %(first)s and fair_key = 'account:' || (payload ->> 'account')"),),
        "bulk", 0.5, options={"fair_key": "account:{account}"}, keys=100, bulk=True,
    ),
}  # fmt: skip

"""Makes the due times of jobs follow a clock that a test has set with freezegun or time-machine.

    a drain begins    each delayed job is moved to be as far from the database's time as it is from the test's
    it ends           the jobs that it has delayed, such as retries and sleeping workflows, count from the test's time

Always true: a job without a delay stays due. If anything else has changed a job's due time, that change wins.

Elsewhere: the due times of new jobs (core/runtime/mocked_clock.py); the statements (core/db/queries/testing.py).
"""

from typing import Final

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.queries import testing as testing_sql
from supervisor.core.runtime import mocked_clock
from supervisor.workflows.queries.steps import Wait

_known: Final[dict[tuple[int, float], float]] = {}
"""When a job is due by the test's clock, by its id and its due time in the database."""


def by_test_clock(schema: str, job_id: int, stored: float) -> float:
    """When the job is due by the mocked clock, if the database has the time *stored*."""
    return mocked_clock.enqueued.get((schema, job_id), _known.get((job_id, stored), stored))


def as_duration(wait: Wait) -> Wait:
    """Replace the end of *wait* by its distance from a mocked clock, which the database does not know."""
    if wait.until is None or (now := mocked_clock.now()) is None:
        return wait
    return wait._replace(until=None, for_s=wait.until.timestamp() - now)


def align(schema: str, now: float, *, in_drain: bool) -> Operation[None]:
    """Move the delayed jobs, now that the test's clock shows *now*.

    Args:
        in_drain: Whether the delays that are not known yet began at *now*. Otherwise they began by the real clock.
    """
    clock, jobs = yield from testing_sql.due_times(schema)
    due: dict[int, float] = {}
    shifts: dict[int, float] = {}
    for job_id, stored, created_at in jobs:
        due_at = mocked_clock.enqueued.pop((schema, job_id), _known.get((job_id, stored)))
        if due_at is None and stored > clock:
            due_at = now + stored - clock if in_drain else stored
        if due_at is not None:
            due[job_id] = due_at
            shift_s = (created_at if due_at == now else clock + (due_at - now)) - stored
            if due_at > now or shift_s < 0:  # a job that is due already keeps its place
                shifts[job_id] = shift_s
    for key in [key for key in mocked_clock.enqueued if key[0] == schema]:  # they have ended, or were rolled back
        del mocked_clock.enqueued[key]
    if shifts:
        yield from testing_sql.shift_due_times(schema, shifts)
        _, jobs = yield from testing_sql.due_times(schema)
    _known.update({(job_id, stored): due[job_id] for job_id, stored, _ in jobs if job_id in due})

"""Groups dead and retried jobs by their error, for operators and metrics.

Errors belong to one failure if their type, message and location match, ignoring all numbers in the message but an HTTP
status. Each job is counted under its last error. A retried job is counted for a week after its last failure, whatever
its status. A workflow that has failed because of a dead child job is counted under the child's error.

Always true: every count stops at a limit, and so does the number of failures that are read. The failures of the
latest jobs are always among those.

Elsewhere: which errors are alike, and how they are stored (functions/058_failures.sql); retrying all jobs of a failure
(core/control/jobs.py).
"""

import re
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from psycopg import AsyncConnection, Connection

from supervisor.core.db.fetch import rows, rows_sync
from supervisor.core.db.queries.depths import PLANS
from supervisor.core.runtime.formatting import count
from supervisor.errors import InvalidJob

MAX_COUNTED: Final = 10_000
"""The most jobs that are counted per failure."""
_QUIET_S: Final = 120
_QUIET_GAPS: Final = 5
_MAX_DISTINCT_FAILURES: Final = 10_000  # the maximum number of distinct failures to read
_WORD_WITH_DIGIT: Final = "[[:alnum:]_]*[0-9][[:alnum:]_.:+-]*"  # as in failure_of
_BEFORE_STATUS: Final = r"""(?:http(?:/[0-9.]+)?|status|code|error|response|returned|responded with|got)[ :='"(\[]+"""
_STATUS: Final = "(30[0-8]|4[0-5][0-9]|5[0-2][0-9])(?![0-9a-z_]|[.:-][0-9])"
_HTTP_ERROR_TYPE: Final = re.compile("http|status|api|response", re.IGNORECASE)  # its message may begin with the status
_MAX_KINDS: Final = 1_000  # of one failure
_ID: Final = re.compile("[0-9a-f]{12}")


class Failure(NamedTuple):
    """An error that some jobs have in common.

    Attributes:
        id: What `supervisor jobs retry --failure` takes.
        type: The class of the exception, or "".
        message: Its message, with "#" for each word with a digit.
        place: The file and the function that raised it, or "".
        kind: The kind of the last job with this failure.
        job_id: That job.
        retried: Jobs that were tried again after this failure.
        last_hour: Jobs whose last failure was within the last hour; `hour_before`: within the hour before.
        failures: How many different failures there are.
    """

    id: str
    type: str
    message: str
    place: str
    kind: str
    job_id: int
    first_at: datetime
    last_at: datetime
    dead: int
    retried: int
    last_hour: int
    hour_before: int
    failures: int

    @property
    def text(self) -> str:
        """The error as one line."""
        return ": ".join(filter(None, (self.type, self.message)))

    @property
    def trend(self) -> str:
        """Compare the last hour with the hour before: the failure is rising, falling, steady, or over.

        A failure that has paused for much longer than usual is falling, whatever the counts say.
        """
        if not self.last_hour:
            return "over"
        usual_gap_s = min(3600, (self.last_at - self.first_at).total_seconds()) / self.last_hour
        if (datetime.now(UTC) - self.last_at).total_seconds() > max(_QUIET_S, _QUIET_GAPS * usual_gap_s):
            return "falling"
        if self.last_hour > 1.5 * self.hour_before:
            return "rising"
        return "falling" if self.last_hour < self.hour_before / 1.5 else "steady"

    def document(self, kinds: Sequence[str]) -> dict[str, Any]:
        """The failure as data for programs, with its trend and the *kinds* of all its jobs."""
        return {**self._asdict(), "trend": self.trend, "kinds": list(kinds)}


def format_job_count(number: int) -> str:
    """A count of jobs as text. At the limit there may be more."""
    return count(number, number >= MAX_COUNTED)


def without_numbers(error: str) -> str:
    """*error* with "#" for each word with a digit, except its HTTP status and the name of the exception."""
    name, before, status, after = _around_status(error)
    before, after = (re.sub(r"\b\w*[0-9][\w.:+-]*", "#", part) for part in (before, after))
    return name + before + status + after


def _around_status(error: str) -> tuple[str, str, str, str]:
    """Split *error* as failure_of does: its type, and its message before, at and after the first HTTP status."""
    name = typed[0] if (typed := re.match(r"[A-Za-z_][\w.]*(?:: *|$)", error)) else ""
    message, at_start = error[len(name) :], "|^" if _HTTP_ERROR_TYPE.search(name) else ""
    if (status := re.search(f"(?:{_BEFORE_STATUS}{at_start}){_STATUS}", message, re.IGNORECASE)) is None:
        return name, message, "", ""
    return name, message[: status.start(1)], status[1], message[status.end(1) :]


def check_failure_id(name: str, failure: object) -> str:
    """Return *failure*, or raise InvalidJob for the argument *name* if it is not the id of a failure."""
    if not isinstance(failure, str) or not _ID.fullmatch(failure):
        raise InvalidJob(name, "must be the id of a failure: 12 hexadecimal digits (0-9, a-f)")
    return failure


def failures(
    conn: Connection,
    schema: str,
    *,
    limit: int,
    text: str | None = None,
    within_s: int | None = None,
    kind: str | None = None,
) -> list[Failure]:
    """The failures with *text* that happened within *within_s* seconds, the latest first; at most *limit*.

    With *kind*, only the jobs of that kind are counted.
    """
    with conn.transaction():
        conn.execute(PLANS)  # makes the planner use index scans
        parameters = _parameters(limit, text, within_s, kind)
        return [Failure(*row) for row in rows_sync(conn, schema, "failures", **parameters)]


async def failures_async(conn: AsyncConnection, schema: str, *, limit: int) -> list[Failure]:
    """Do what `failures` does, on an async connection."""
    async with conn.transaction():
        await conn.execute(PLANS)
        return [Failure(*row) for row in await rows(conn, schema, "failures", **_parameters(limit, None, None, None))]


def kinds_of(conn: Connection, schema: str, found: Sequence[Failure]) -> dict[str, list[str]]:
    """The kinds of the jobs of each failure, by its id."""
    with conn.transaction():
        conn.execute(PLANS)
        names = [failure.id for failure in found]
        return {row[0]: row[1] for row in rows_sync(conn, schema, "failure_kinds", names=names, most=_MAX_KINDS)}


def dead_kinds(conn: Connection, schema: str, ids: Sequence[int]) -> list[tuple[int, str]]:
    """The ids and kinds of those of *ids* that are dead or cancelled."""
    return [(row[0], row[1]) for row in rows_sync(conn, schema, "dead_kinds", ids=list(ids))]


def _parameters(limit: int, text: str | None, within_s: int | None, kind: str | None) -> dict[str, object]:
    return {
        "most": MAX_COUNTED,
        "kinds": _MAX_DISTINCT_FAILURES,
        "limit": limit,
        "text": text,
        "status": _around_status(text or "")[2],
        "numbers": _WORD_WITH_DIGIT,
        "within_s": within_s,
        "of_kind": kind,
    }

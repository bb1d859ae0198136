"""Names the jobs of a command before it is carried out: their kinds, their errors and their numbers."""

from collections import Counter
from typing import Any, Final, NamedTuple

from supervisor.core.control import paging
from supervisor.core.db.queries import dashboard as dashboard_sql
from supervisor.core.db.queries.failures import without_numbers
from supervisor.dashboard.shared_answers import SharedAnswers

MAX_PREVIEWED_JOBS: Final = 20_000
_MAX_ERRORS: Final = 5  # of each kind


class JobGroups(NamedTuple):
    """The jobs of a command.

    Attributes:
        kinds: For each kind, the number of its jobs by status and error. The largest kinds come first.
        not_due: How many jobs were cancelled before a due time that is still to come.
        is_complete: Whether all jobs were read.
    """

    kinds: dict[str, Counter[tuple[str, str]]]
    not_due: int
    is_complete: bool

    def rows(self) -> list[dict[str, Any]]:
        """Each kind with its most frequent errors, and then a row for the rest of its jobs."""
        rows: list[dict[str, Any]] = []
        for kind, counts in self.kinds.items():
            frequent = counts.most_common(_MAX_ERRORS)
            rows += [{"kind": kind, "status": status, "error": error, "jobs": n} for (status, error), n in frequent]
            if others := counts.total() - sum(jobs for _, jobs in frequent):
                rows.append({"kind": kind, "status": None, "error": "(other errors)", "jobs": others})
        return rows


async def read(answers: SharedAnswers, matches: paging.MatchCount) -> JobGroups:
    """Group the jobs whose ids *matches* has."""
    kinds: dict[str, Counter[tuple[str, str]]] = {}
    not_due = 0
    for batch in paging.split_ids(matches.ids):
        for kind, status, error, jobs, early in await answers.pool.run_read_only(dashboard_sql.job_groups, batch):
            shown_error = without_numbers(error) if matches.total > 1 else error
            kinds.setdefault(kind, Counter())[status, shown_error] += jobs
            not_due += early
    by_size = sorted(kinds.items(), key=lambda item: (-item[1].total(), item[0]))
    return JobGroups(dict(by_size), not_due, not matches.more and matches.total == len(matches.ids))

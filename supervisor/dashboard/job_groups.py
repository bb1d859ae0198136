"""Names the jobs of a command before it is carried out: their kinds, their errors and their numbers.

Always true: a command for all matching jobs is refused if it would reach a kind that its question did not name, or more
jobs of a kind. Fewer are no reason to refuse it, because a busy queue loses jobs all the time.
"""

from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from supervisor.core.control import paging
from supervisor.core.control.selection import Selection
from supervisor.core.db.queries import dashboard as dashboard_sql
from supervisor.core.db.queries.failures import without_numbers
from supervisor.dashboard import versions
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.dashboard.submissions import PageOutdated, Submission

MAX_PREVIEWED_JOBS: Final = 20_000
_MAX_ERRORS: Final = 5  # of each kind
_MAX_COMPARED_KINDS: Final = 200
_RECOUNT_BUDGET_S: Final = 1.0
_THING: Final = "the matching jobs"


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

    def facts(self) -> versions.Facts:
        """The number of jobs of each kind. There are no facts unless the question names all jobs."""
        if not self.is_complete or len(self.kinds) > _MAX_COMPARED_KINDS:
            return {}
        return {_THING: {kind: str(counts.total()) for kind, counts in self.kinds.items()}}


async def read(answers: SharedAnswers, matches: paging.MatchCount) -> JobGroups:
    """Group the jobs whose ids *matches* has."""
    kinds: dict[str, Counter[tuple[str, str]]] = {}
    not_due = 0
    for offset in range(0, len(matches.ids), paging.BATCH):
        batch = matches.ids[offset : offset + paging.BATCH]
        for kind, status, error, jobs, early in await answers.pool.run_read_only(dashboard_sql.job_groups, batch):
            shown_error = without_numbers(error) if matches.total > 1 else error
            kinds.setdefault(kind, Counter())[status, shown_error] += jobs
            not_due += early
    by_size = sorted(kinds.items(), key=lambda item: (-item[1].total(), item[0]))
    return JobGroups(dict(by_size), not_due, not matches.more and matches.total == len(matches.ids))


async def require_shown(form: Submission, selection: Selection, start: paging.BatchCursor) -> JobGroups:
    """The jobs that *form* would reach now, if it has a question. Raises PageOutdated if that did not name them."""
    if (shown := form.shown.get(_THING)) is None:
        return JobGroups({}, 0, is_complete=False)
    count = partial(paging.count, selection=selection, start=start, budget_s=_RECOUNT_BUDGET_S, kept=MAX_PREVIEWED_JOBS)
    groups = await read(form.answers, await form.answers.read_long_operation(count))
    grown: Sequence[versions.Difference] = [
        versions.Difference(f"matching jobs of the kind {kind}", "number", before, str(counts.total()))
        for kind, counts in groups.kinds.items()
        if not (before := shown.get(kind, "0")).isdecimal() or counts.total() > int(before[:18])
    ]
    if grown:
        raise PageOutdated(grown, {})
    return groups

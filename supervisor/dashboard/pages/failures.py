"""The page Failures: why dead and retried jobs failed, each failure once, with a button for all its jobs.

Parameters of the address: q (text in the error, its place or the kind), kind (only its jobs count), range (ranges.py).
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from supervisor.core.adapters.operation import Operation
from supervisor.core.control import paging
from supervisor.core.control.job_commands import RetryJobs
from supervisor.core.control.retry_preview import NO_PLAIN_RETRY
from supervisor.core.db.queries import failures as failures_sql
from supervisor.core.db.queries import operator as operator_sql
from supervisor.dashboard import parameters
from supervisor.dashboard.ranges import RANGES
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SEARCH_BUDGET_S, SharedAnswers
from supervisor.dashboard.trials import Trials

MAX_SHOWN: Final = 50


async def page(answers: SharedAnswers, trials: Trials, params: Mapping[str, str]) -> Page:
    """The page with the latest failures that match the parameters."""
    text, span = parameters.text(params, "q"), parameters.choice(params, "range", RANGES)
    kind = parameters.text(params, "kind")
    data = await answers.read_cached(
        f"failures {text!r} {span} {kind!r}", 2.0, lambda: _load_data(answers, text, span, kind)
    )
    texts = trials.texts()
    busy = any(trial["running"] for trial in texts.values())
    hints = {"sought_kinds": {failure["id"]: _sought_kind(failure["kinds"], text) for failure in data["failures"]}}
    return Page("failures.html", "Failures", {**data, "trials": texts}, hints, refresh_s=1.0 if busy else 5.0)


def _sought_kind(kinds: Sequence[str], text: str | None) -> str | None:
    """The one of a failure's *kinds* that a search for *text* means, if there is one."""
    matches = [kind for kind in kinds if text and text.casefold() in kind.casefold()]
    return matches[0] if len(matches) == 1 else text if text in matches else None


async def _load_data(answers: SharedAnswers, text: str | None, span: str | None, kind: str | None) -> dict[str, Any]:
    within_s = RANGES[span].seconds if span else None
    failures = await answers.pool.run_read_only(
        failures_sql.failures, limit=MAX_SHOWN, text=text, within_s=within_s, kind=kind
    )
    kinds = await answers.pool.run_read_only(failures_sql.kinds_of, failures)
    latest_job_ids = [failure.job_id for failure in failures if failure.dead]
    jobs = (
        await answers.pool.run_read_only(operator_sql.job_kinds_and_statuses, latest_job_ids) if latest_job_ids else {}
    )
    no_plain_retry = [job_id for job_id, job in jobs.items() if job["reason"] in NO_PLAIN_RETRY]
    others = [failure for failure in failures if failure.dead and failure.job_id not in no_plain_retry]
    if others:
        try:
            no_plain_retry += await answers.read(partial(_only_replaced, failures=others))
        except operator_sql.StatementRefused as error:
            if error.sqlstate != "42501":  # a login that may only read tables cannot retry anyway
                raise
    return {
        "no_plain_retry": no_plain_retry,
        "filter": {"q": text, "range": span, "kind": kind},
        "failures": [failure.document([kind] if kind else kinds[failure.id]) for failure in failures],
        "left_out": failures[0].failures - len(failures) if failures else 0,
        "counted": failures_sql.MAX_COUNTED,
    }


def _only_replaced(schema: str, failures: Sequence[failures_sql.Failure]) -> Operation[list[int]]:
    """The latest job of each failure whose dead jobs are all replaced child jobs, which "Retry all" leaves out."""
    latest_jobs = replace(
        RetryJobs.select({"status": "dead"}), only_ids=tuple(sorted({row.job_id for row in failures}))
    )
    retryable = yield from paging.count(schema, latest_jobs, kept=None)
    doubtful = [failure for failure in failures if failure.job_id not in retryable.ids]
    replaced = []
    for failure in doubtful:
        selection = RetryJobs.select({"failure": failure.id})
        matches = yield from paging.count(schema, selection, max_count=0, budget_s=SEARCH_BUDGET_S / len(doubtful))
        if not (matches.total or matches.more):
            replaced.append(failure.job_id)
    return replaced

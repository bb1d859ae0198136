"""Describes a backfill or its preview, in the same words on the command line and in the dashboard."""

from supervisor.core.features.cron.backfill import Backfill, BackfillRun
from supervisor.core.runtime.formatting import count_with_noun


def outcome_of(run: BackfillRun) -> str:
    """What happens to one scheduled time."""
    if run.known_as is not None:
        return f"left out: its job is {run.known_as}"
    action = "to be enqueued" if run.job is None else "enqueued"
    return f"{action}; older than the history" if run.is_older_than_history else action


def notes_on(result: Backfill) -> list[str]:
    """What an operator should know before confirming."""
    notes = []
    if old := sum(run.is_older_than_history for run in result.runs):
        notes.append(
            f"{count_with_noun(old, 'time is', 'times are')} older than the history, which cannot tell whether a job "
            "has already run then. Only the handler's idempotency keys prevent a second effect."
        )
    if result.is_retimed:
        notes.append(
            "The schedule's timing has changed since some of these times. Runs under the earlier timing are not left "
            "out, and had other idempotency keys, so their effects could be repeated."
        )
    if failed := sum(run.known_as in ("dead", "cancelled") for run in result.runs):
        notes.append(
            f"{count_with_noun(failed, 'time has', 'times have')} a dead or cancelled job. To run such a job, retry it."
        )
    if result.unique_key is not None and result.new_runs:
        notes.append(
            "The schedule has a unique key, so the runs go one after another, oldest first. A regular run that becomes "
            "due meanwhile goes next. While it is unfinished, further regular runs are skipped as usual."
        )
    return notes


def summary_of(result: Backfill) -> str:
    """How many runs were enqueued, or would be, and how many are left out."""
    new = result.new_runs
    verb = "would enqueue" if new and new[0].job is None else "enqueued"
    action = f"{verb} {count_with_noun(len(new), 'run', 'runs')}" if new else "no new runs"
    text = f"{action} of {result.schedule} ({result.cron}, {result.tz})"
    left_out = len(result.runs) - len(new)
    return text + (f"; {count_with_noun(left_out, 'time has', 'times have')} a job already" if left_out else "")

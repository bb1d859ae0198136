"""Logs the outcomes of runs, after the database has stored them.

    job.failed        The attempt failed. The job runs again `retry_in_s` from now.
    job.dead          The job does not run again. `reason` is the same as in the dead letters.
    job.cancelled     An operator cancelled the job, and its handler has stopped.
    job.rejected      The handler raised `Reject`, and the job is cancelled.
    job.expired       The job was not started in time (start_within), and is cancelled.
    job.interrupted   The worker is stopping, or the lease was lost. The job is queued again without a charge.
    job.snoozed       (debug) The handler asked to run later.
    job.waiting       (debug) The job waits in a step.
    job.unavailable   The job waits for an unavailable dependency (docs/retries.md#outages-of-external-services).
    job.unknown_kind  This worker has no handler for the job, and put it back for workers that have one.
    job.no_key        This worker lacks the key of the job's payload, and put the job back.
    job.started       (debug) The handler is about to be called.
    job.done          (debug) The job succeeded.

Always true: each line has the same fields as the handler's own lines: `job_id`, `kind`, `queue` and `attempt`. At most
one line a second is logged per event and kind. The next line counts the omitted ones in `suppressed`, and if none
follows, the count gets its own line. So logged and suppressed lines add up to all jobs. A job's event history
(`supervisor jobs story`) is always complete, because the database stores its errors.

In the `short` format, every outcome is logged at level info or above, unthrottled while a terminal can keep up.
"""

import time
from typing import Final

from supervisor.core.model.claims import SettledJob
from supervisor.core.model.outcome import REJECTED
from supervisor.core.model.transitions import RUN_ENDS, JobEvent
from supervisor.core.runtime.log import LogThrottle, enabled, get_logger, is_short_format, reader_keeps_up
from supervisor.service.worker.state.run import Run

_THROTTLE_S: Final = 1.0
_MAX_LINES_PER_S: Final = 1000  # lines of one worker in a second, in the format `short`
_EXPIRED: Final = ("warning", "job.expired")
_REJECTED: Final = ("info", "job.rejected")
_NO_KEY: Final = ("error", "job.no_key")
_BY_FINAL_STATUS: Final = {"dead": ("error", "job.dead"), "cancelled": ("info", "job.cancelled")}

log = get_logger("worker")


class OutcomeLog:
    """Logs how runs ended."""

    def __init__(self) -> None:
        self._log_throttle = LogThrottle(_THROTTLE_S)
        self._levels: dict[str, str] = {}
        self._debug = enabled("debug")
        self._second = self._line_count = 0
        self.logs_every_outcome: Final = self._debug or (is_short_format() and enabled("info"))
        """Whether every outcome is logged, including successes."""

    def stored(self, run: Run, settled_job: SettledJob) -> None:
        """Log the outcome of *run*, which did not succeed. *settled_job* holds the job's new state."""
        outcome = run.outcome
        if outcome is None:
            return
        too_late = outcome.event == JobEvent.EXPIRED
        log_as = _EXPIRED if too_late and settled_job.status != "dead" else _BY_FINAL_STATUS.get(settled_job.status)
        if log_as is None and outcome.reason == "no_key":
            log_as = _NO_KEY
        elif settled_job.status == "cancelled" and outcome.reason == REJECTED:
            log_as = _REJECTED
        level, event = log_as or RUN_ENDS[outcome.event].log or ("", "")
        if not event or (level == "debug" and not self.logs_every_outcome):
            return
        level = "info" if level == "debug" and not self._debug else level
        suppressed = self._allow(event, run)
        if suppressed is None:
            return
        fields = run.log_fields() | {"max_attempts": run.job.max_attempts}
        if run.started:
            fields["took_s"] = round(run.ended - run.started, 3)
        if outcome.error:
            fields["error"] = outcome.error.partition("\n")[0]
        if settled_job.status == "dead":
            dead_reason = None if outcome.reason == "no_key" else RUN_ENDS[outcome.event].dead_reason
            if outcome.event in (JobEvent.INTERRUPTED, JobEvent.SUSPECT) and run.stop_reason != "recycle":
                dead_reason = "crashes"  # the job has turned off both kinds of retry
            # A run that was cancelled or claimed too late can only leave its job dead because of a deadline.
            stopped = (run.stop_reason if run.started else outcome.reason) == "cancel"
            fields["reason"] = "deadline" if stopped or too_late else dead_reason or outcome.reason
        elif settled_job.status == "queued" and settled_job.due_in_s is not None:
            fields["retry_in_s"] = round(max(0.0, settled_job.due_in_s), 3)
        if suppressed:
            fields["suppressed"] = suppressed
        self._levels[event] = level
        getattr(log, level)(event, **fields)

    def log_suppressed(self, *, all_: bool = False) -> None:
        """Log the counts of suppressed lines that no later line has reported. Use *all_* before the process ends."""
        for key, suppressed in self._log_throttle.overdue(all_=all_):
            if isinstance(key, tuple):
                event, kind = key
                getattr(log, self._levels[event])(event, kind=kind, suppressed=suppressed)

    def done(self, run: Run) -> None:
        """Log that *run* succeeded, if successes are logged."""
        if not self.logs_every_outcome or (suppressed := self._allow("job.done", run)) is None:
            return
        level = self._levels["job.done"] = "debug" if self._debug else "info"
        extra_fields = {"suppressed": suppressed} if suppressed else {}
        getattr(log, level)("job.done", **run.log_fields(), took_s=round(run.ended - run.started, 3), **extra_fields)

    def _allow(self, event: str, run: Run) -> int | None:
        """Return None to suppress this line, or else the number of lines suppressed before it."""
        if self._debug:
            return 0
        if self.logs_every_outcome:
            second = int(time.monotonic())
            self._line_count = self._line_count + 1 if second == self._second else 1
            self._second = second
            if self._line_count <= _MAX_LINES_PER_S and reader_keeps_up():
                return 0
        return self._log_throttle.allow((event, run.job.kind))

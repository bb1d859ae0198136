"""The shutdown's time budget: how long the platform must wait between asking a supervisor to stop and killing it.

    preStop: `supervisor drain --wait` starts      HOOK_START_S
    running jobs finish                            drain_timeout_s
    workers that are still there are killed        KILL_AFTER_DRAIN_S
    their jobs are queued again, last statements   SETTLE_S, which begins at the drain deadline at the latest
    the dashboard stops                            PROCESS_EXIT_S
    connections close, the last log lines leave    CLOSE_CONNECTIONS_S twice, LOG_FLUSH_S

The preStop hook and SIGTERM share one drain. It begins with the first of them and is counted once. Each number is a
limit, not an expectation: if no job runs, a stop takes a fraction of a second.

Always true: the supervisor enforces these limits itself, so `needed_s` is a true maximum and not an estimate. The one
exception is a job that cannot be repeated. The drain waits for it without a limit, and for AFTER_UNREPEATABLE_S more.

Elsewhere: the stop itself (parent/service.py, parent/shutdown_cleanup.py, parent/workers/processes/fleet.py,
tools/cli/common.py); the grace periods in compose.yaml and deploy/kubernetes, which tests/deploy compares with this.
"""

from typing import Final

HOOK_START_S: Final = 5.0
"""From the start of the hook's command to its signal; Python starts slowly on a throttled processor."""
AFTER_UNREPEATABLE_S: Final = 5.0
"""For a worker to store its results and call its stop hooks, after a job that has outlasted the drain deadline."""
KILL_AFTER_DRAIN_S: Final = 1.5
"""From the drain deadline, when running handlers are cancelled, to the kill of the remaining workers."""
SETTLE_S: Final = 5.0
"""For all final statements together, such as those that requeue the jobs of exited workers."""
PROCESS_EXIT_S: Final = 3.0
"""For the dashboard to stop."""
CLOSE_CONNECTIONS_S: Final = 1.0
"""For connections to close. The same time is allowed again for abandoning pending statements."""
LOG_FLUSH_S: Final = 2.0
"""For the reader of the log to take the last lines."""
END_S: Final = PROCESS_EXIT_S + 2 * CLOSE_CONNECTIONS_S + LOG_FLUSH_S


def needed_s(drain_timeout_s: float) -> float:
    """The shortest grace period, in seconds, in which a drain of *drain_timeout_s* always ends before the kill."""
    return HOOK_START_S + drain_timeout_s + KILL_AFTER_DRAIN_S + SETTLE_S + END_S


def grace_period_warning(drain_timeout_s: float, grace_s: float | None) -> str | None:
    """`grace_problem_and_remedy` as one message."""
    problem = grace_problem_and_remedy(drain_timeout_s, grace_s)
    return None if problem is None else ". ".join(problem)


def grace_problem_and_remedy(drain_timeout_s: float, grace_s: float | None) -> tuple[str, str] | None:
    """Why the grace period *grace_s* is too short, and the remedy; None if it is long enough or unknown."""
    if grace_s is None or grace_s >= needed_s(drain_timeout_s):
        return None
    max_drain_s = grace_s - needed_s(0)
    alternative = f", or SUPERVISOR_DRAIN_TIMEOUT_S to {max_drain_s:g}" if max_drain_s >= 0 else ""
    return (
        f"the platform kills the supervisor after {grace_s:g} s, but a shutdown with a drain of {drain_timeout_s:g} s "
        f"may take {needed_s(drain_timeout_s):g} s",
        "Running jobs may then be killed and run again only after their lease has expired. Set "
        "terminationGracePeriodSeconds (or stop_grace_period) and "
        f"SUPERVISOR_TERMINATION_GRACE_S to {needed_s(drain_timeout_s):g}{alternative}",
    )

"""The five stages of the demo, with the figures that each expects.

    1 enqueue   adds 500 jobs of four kinds in one batch
    2 wait      waits until every job has ended; checks that each attempt called a handler once
    3 check     checks the retries, the dead jobs, and the job that takes longer than the lease
    4 crash     kills a worker that holds a batch; abandons a session
    5 stop      sends SIGTERM while slow jobs run

Always true: a stage waits for a condition, with a deadline. It never sleeps and hopes.

Elsewhere: stage 4 (crashes.py); sizes and waiting (setup.py); the handlers (handlers/lab.py); the queries
(core/db/queries/demo.py).
"""

import time

from supervisor.tools.demo.crashes import CrashStage
from supervisor.tools.demo.setup import (
    BATCH,
    CALLS,
    JOBS,
    KINDS,
    RETRY_BASE_S,
    SLOW_S,
    START_DEADLINE_S,
    WORKERS,
    Setup,
)


class Stages:
    """The stages, in order. Each adds its figures to the report."""

    def __init__(self, setup: Setup) -> None:
        self._setup = setup
        self._db = setup.db
        self._service = setup.service
        self._report = setup.report
        self._ids_by_kind: dict[str, list[int]] = {}
        self._all_ids: list[int] = []

    def start(self) -> None:
        """Wait until all workers are ready."""
        self._setup.wait_until(lambda: self._service.ready, "the supervisor is ready", within_s=START_DEADLINE_S)

    def enqueue(self) -> None:
        """Stage 1: add the jobs."""
        kinds = _mixed_kinds()
        started_at = time.monotonic()
        self._all_ids = self._setup.enqueue(kinds)
        duration_s = time.monotonic() - started_at
        for kind, job_id in zip(kinds, self._all_ids, strict=True):
            self._ids_by_kind.setdefault(kind, []).append(job_id)
        report = self._report
        report.expect_equal(1, "enqueued", "jobs enqueued in one batch", JOBS, len(set(self._all_ids)))
        report.add_duration(1, "enqueue_s", "time for the batch", duration_s)

    def wait_for_jobs(self) -> None:
        """Stage 2: wait until every job has ended."""
        started_at = time.monotonic()
        self._setup.wait_until_finished(self._all_ids, f"{JOBS} jobs have finished", show_progress=True)
        duration_s = time.monotonic() - started_at
        statuses = self._db.statuses()
        calls = self._db.count_handler_calls(self._all_ids)
        report = self._report
        report.add_duration(2, "cleared_s", "time until all had finished (the slow one takes 900 ms)", duration_s)
        report.expect_equal(2, "done", "jobs done", JOBS - KINDS["broken"], statuses.get("done", 0))
        report.expect_equal(2, "dead", "jobs dead", KINDS["broken"], statuses.get("dead", 0))
        report.expect_equal(
            2, "unfinished", "jobs queued or running", 0, statuses.get("queued", 0) + statuses.get("running", 0)
        )
        report.expect_equal(2, "handler_calls", "handler calls, counted by the handlers", CALLS, calls)

    def check_outcomes(self) -> None:
        """Stage 3: check what became of the special jobs."""
        report, db = self._report, self._db
        flaky, broken, slow = (db.outcomes(self._ids_by_kind[kind]) for kind in ("flaky", "broken", "slow"))
        flaky_ok = sum((job.status, job.attempts) == ("done", 2) for job in flaky)
        broken_ok = sum((job.status, job.attempts, job.reason) == ("dead", 3, "attempts") for job in broken)
        report.expect_equal(
            3, "flaky_done_at_2", "flaky jobs (they fail once) done at attempt 2", KINDS["flaky"], flaky_ok
        )
        report.expect_equal(3, "broken_dead_at_3", "broken jobs dead after 3 attempts", KINDS["broken"], broken_ok)
        errors_kept = sum("always fails" in (job.error or "") for job in broken)
        report.expect_equal(3, "broken_errors_kept", "broken jobs with their error kept", KINDS["broken"], errors_kept)
        label = f"attempts of the slow job (900 ms with a {report.lease_s * 1000:.0f} ms lease)"
        report.expect_equal(3, "slow_attempts", label, 1, slow[0].attempts)
        report.expect_equal(
            3, "slow_calls", "handler calls of the slow job", 1, db.count_handler_calls(self._ids_by_kind["slow"])
        )
        # The delay is base * 2^attempts, times a random factor from 0.5 to 1.5. Then the job waits behind the others.
        for attempt in (1, 2):
            label = f"shortest wait before attempt {attempt + 1} of the broken jobs"
            minimum = RETRY_BASE_S * 2**attempt * 0.5
            shortest_s = db.shortest_retry_s("broken", attempt)
            report.add_duration(3, f"retry_{attempt}_least_s", label, shortest_s, min_s=minimum)

    def crash(self) -> None:
        """Stage 4: kill a worker, and abandon a session."""
        CrashStage(self._setup).run()

    def stop(self) -> None:
        """Stage 5: stop the service while it runs slow jobs."""
        self._setup.warm_up()
        enqueued_at = time.monotonic()
        ids = self._setup.enqueue(["slow"] * WORKERS * BATCH)
        self._setup.wait_until(lambda: len(self._db.handler_pids(ids)) == WORKERS, "each worker runs a slow job")
        claimed_count = self._db.count_claimed(ids) - WORKERS
        started_at = time.monotonic()
        remaining_s = max(0.0, SLOW_S - self._db.since_last_first_call_s(ids))
        self._service.terminate()
        self._report.acted_late |= time.monotonic() - enqueued_at > SLOW_S / 2
        self._setup.wait_until(lambda: self._service.exit_code is not None, "the supervisor has exited", alive=False)
        duration_s = time.monotonic() - started_at
        report = self._report
        outcomes = self._db.outcomes(ids)
        report.add_duration(
            5, "exit_s", f"time from SIGTERM to exit (the slow jobs needed {remaining_s * 1000:.0f} ms more)",
            duration_s, min_s=max(0.0, remaining_s - 0.1),
        )  # fmt: skip
        report.expect_equal(5, "exit_code", "exit code", 0, self._service.exit_code)
        report.expect_equal(
            5, "finished", "running jobs that finished", WORKERS, sum(job.status == "done" for job in outcomes)
        )
        report.expect_equal(5, "running", "jobs left running", 0, self._db.statuses().get("running", 0))
        queued = sum((job.status, job.attempts, job.crashes) == ("queued", 0, 0) for job in outcomes)
        label = f"unstarted jobs ({claimed_count} of them claimed) still queued, without an attempt"
        report.expect_equal(5, "queued", label, WORKERS * (BATCH - 1), queued)
        report.expect_equal(5, "stop_calls", "handler calls", WORKERS, self._db.count_handler_calls(ids))


def _mixed_kinds() -> list[str]:
    """The kinds of the jobs of stage 1, in a fixed order. The rare kinds are spread among the emails."""
    kinds = ["email"] * JOBS
    for n in range(KINDS["flaky"]):
        kinds[20 + 47 * n] = "flaky"
    for n in range(KINDS["broken"]):
        kinds[60 + 110 * n] = "broken"
    kinds[100] = "slow"  # its worker has claimed nine more jobs, which wait behind it
    return kinds

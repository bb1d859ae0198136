"""Programs and forks that handlers start end with the run that is stopped, or with their worker."""

import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from supervisor.core.runtime import exit_codes
from tests.process.shared import shares_service
from tests.support import proc
from tests.support.database import Database
from tests.support.jobs import enqueue, job
from tests.support.leaving_handlers import MODULES
from tests.support.service import Service
from tests.support.sizes import within
from tests.support.waiting import wait_until
from tests.support.watched_jobs import cancel, notes, runs, started, until

Start = Callable[..., Service]
ONE = {"handlers": MODULES, "processes": 1, "kill_after_s": 60, "retry_base_s": 0.01}


@shares_service
@pytest.mark.parametrize(
    ("kind", "way"),
    [
        *(("l.program", way) for way in ("run", "hidden", "deaf", "system", "posix_spawn")),
        *(("l.program", way) for way in ("fork", "spawn", "forkserver")),
        *(("l.program_async", way) for way in ("loop", "thread")),
        ("l.program_batch", ""),
    ],
)
def test_a_stopped_run_ends_its_subprocesses_and_no_others(db: Database, service: Start, kind: str, way: str) -> None:
    """The job is not done although its handler ignores the exit code, and the worker need not be killed."""
    one = service(**ONE)
    [stopped], [neighbour] = enqueue(db, kind, {"way": way}), enqueue(db, "l.program", {"way": "system"})
    its, other = started(one, stopped), started(one, neighbour)

    cancel(db, stopped)

    wait_until(lambda: not runs(its), 1, "the program has ended")
    assert runs(other)
    cancel(db, neighbour)
    assert notes(db, neighbour) == []  # its wait has raised
    assert one.events("worker.exited") == []


@shares_service
def test_a_subprocess_that_was_just_starting_ends_with_its_run(db: Database, service: Start) -> None:
    one = service(**ONE)
    [stopped] = enqueue(db, "l.program", {"way": "late"})
    wait_until(Path(one.env["TMPDIR"], f"starting-{stopped}").exists, 30, "the start has begun")
    db.execute("select supervisor.cancel_job(%s::bigint[])", [[stopped]])
    one.wait_event("job.cancelling", 30, job_id=stopped)

    Path(one.env["TMPDIR"], f"stopped-{stopped}").touch()

    until(db, stopped, "cancelled")
    assert one.events("programs.ended", job_id=stopped)
    assert one.events("worker.exited") == []


@pytest.mark.slow
@shares_service
def test_a_subprocess_that_ignores_sigterm_is_killed_within_a_second(db: Database, service: Start) -> None:
    one = service(**ONE)
    [stopped] = enqueue(db, "l.program", {"way": "deaf"})
    program = started(one, stopped)
    db.execute("select supervisor.cancel_job(%s::bigint[])", [[stopped]])
    # The second begins when the cancellation has reached the worker.
    wait_until(lambda: not runs(program), within(0.3 + 1, busy_s=30), "the program has ended")
    until(db, stopped, "cancelled")


@pytest.mark.slow
@shares_service
def test_a_retry_never_meets_the_subprocess_of_the_run_that_timed_out(db: Database, service: Start) -> None:
    one = service(**ONE)
    [job_id] = enqueue(db, "l.program_async", {"way": "deaf"}, timeout=0.5, max_attempts=2)
    first = started(one, job_id)
    started(one, job_id, 2)
    assert not runs(first)
    until(db, job_id, "dead")
    assert "timeout: still running" in job(db, job_id)["last_error"]


@pytest.mark.slow
@shares_service
@pytest.mark.parametrize("way", ["step", "step with a fork"])
def test_a_step_whose_subprocess_was_ended_runs_again(db: Database, service: Start, way: str) -> None:
    one = service(**ONE)
    [job_id] = enqueue(db, "l.program", {"way": way}, timeout=1, max_attempts=2)
    started(one, job_id, 2)
    until(db, job_id, "dead")
    assert notes(db, job_id) == []


@pytest.mark.slow
def test_at_the_deadline_of_a_drain_subprocesses_end_and_their_jobs_are_not_charged(
    db: Database, service: Start
) -> None:
    one = service(**ONE, drain_timeout_s=0.1)
    jobs = [*enqueue(db, "l.program", {"way": "deaf"}), *enqueue(db, "l.program_async", {"way": "deaf"})]
    pids = [started(one, job_id) for job_id in jobs]
    assert one.stop() == exit_codes.CUT
    assert [runs(pid) for pid in pids] == [False, False]
    assert db.rows("select status, attempts, crashes from supervisor.jobs") == [("queued", 0, 0)] * 2


@pytest.mark.slow
@shares_service
def test_a_run_whose_subprocess_was_ended_commits_nothing(db: Database, service: Start) -> None:
    one = service(**ONE)
    [job_id] = enqueue(db, "l.program", {"way": "transaction"})
    started(one, job_id)
    cancel(db, job_id)
    assert notes(db, job_id) == []


@pytest.mark.slow
@shares_service
@pytest.mark.parametrize("kind", ["l.shared_pool", "l.helpers"])
def test_a_pool_of_all_jobs_survives_the_run_that_has_started_it(db: Database, service: Start, kind: str) -> None:
    service(**ONE)
    [first] = enqueue(db, kind, {"wait": True})
    wait_until(lambda: notes(db, first), 30, "the pool has answered")
    cancel(db, first)
    [second] = enqueue(db, kind, {"wait": False}, max_attempts=1)
    until(db, second, "done")
    assert notes(db, second) == notes(db, first)


@pytest.mark.slow
@shares_service
def test_a_start_that_waits_holds_up_no_other(db: Database, service: Start) -> None:
    service(**ONE)
    [job_id] = enqueue(db, "l.slow_start")
    until(db, job_id, "done")
    assert notes(db, job_id) == ["meanwhile"]


@pytest.mark.slow
@shares_service
def test_os_system_still_returns_the_wait_status(db: Database, service: Start) -> None:
    service(**ONE)
    [job_id] = enqueue(db, "l.exit_codes")
    until(db, job_id, "done")
    assert notes(db, job_id) == [str([0, 3 << 8, 9])]


@pytest.mark.slow
@shares_service
def test_a_signal_to_a_fork_ends_the_fork_and_not_the_worker(db: Database, service: Start) -> None:
    one = service(**ONE)
    [job_id] = enqueue(db, "l.terminate")
    until(db, job_id, "done")
    assert notes(db, job_id) == ["(True, [1, 2])"]
    assert one.events("worker.draining") == []


@pytest.mark.slow
@shares_service
def test_a_fork_has_no_socket_lock_or_scoreboard_of_the_worker(db: Database, service: Start) -> None:
    one = service(**ONE)
    [job_id] = enqueue(db, "l.raw_fork", {"how": "return"})  # the test's handlers open a connection of their own
    until(db, job_id, "done")
    [job_id] = enqueue(db, "l.rest")
    fork = started(one, job_id)
    until(db, job_id, "done")

    def held(pid: int) -> list[str]:
        shared = ("socket:", "lifeline", "supervisor-board")
        mapped = [line for line in Path(f"/proc/{pid}/maps").read_text().splitlines() if "supervisor-board" in line]
        return [target for target in proc.descriptors(pid).values() if any(word in target for word in shared)] + mapped

    assert len(held(one.worker_pids()[0])) >= 7
    assert [target[:7] for target in held(fork)] == ["socket:"]


@shares_service
@pytest.mark.parametrize("kind", [f"l.raw_fork{way}{step}" for way in ("", "_async") for step in ("", "_after_step")])
@pytest.mark.parametrize(("how", "code"), [("return", "0"), ("exit", "7"), ("raise", "1")])
def test_a_fork_that_leaves_the_handler_exits(db: Database, service: Start, kind: str, how: str, code: str) -> None:
    service(**ONE)
    [job_id] = enqueue(db, kind, {"how": how})
    until(db, job_id, "done")
    assert (notes(db, job_id), job(db, job_id)["attempts"]) == ([code], 1)


@pytest.mark.parametrize("end", ["stop", "worker killed", "parent killed", "all killed"])
def test_subprocesses_end_with_their_worker_unless_they_opt_out(db: Database, service: Start, end: str) -> None:
    one = service(**ONE)
    [left], [helper], [daemon] = (
        enqueue(db, "l.leave", {"outlives": outlives, "wait": outlives is not None})
        for outlives in (None, "run", "worker")
    )
    pids = [started(one, job_id) for job_id in (left, helper, daemon)]
    try:
        until(db, left, "done")
        cancel(db, helper)
        cancel(db, daemon)
        assert [runs(pid) for pid in pids] == [True, True, True]
        [worker] = one.worker_pids()
        if end == "stop":
            assert one.stop() == exit_codes.OK
        elif end == "worker killed":
            proc.kill(worker)
        else:
            proc.kill(worker, signal.SIGSTOP)
            one.kill()
            proc.kill(worker, signal.SIGKILL if end == "all killed" else signal.SIGCONT)
            if end == "all killed":
                service(**ONE)
        wait_until(lambda: [runs(pid) for pid in pids] == [False, False, True], 20, "only the daemon is left")
    finally:
        for pid in filter(runs, pids):
            proc.kill(pid)

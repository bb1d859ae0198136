"""The behaviours that a database keeps from an earlier release, because its programs were written for that one.

    SUPERVISOR_AS_RELEASE, else what `migrate` has stored, else LATEST --> the expected release --> keeps(point)

Always true: POINTS has every such behaviour, and docs/reference/legacy.md has the same rows. The code asks for each by
its name, in one place. The list is closed: no point is added or removed (CONTRIBUTING.md).

Release 0.4.0 changed some points in every database. A database that it has migrated keeps the behaviour of 0.4.0 in
those points, although it stores an earlier release. Its expected release then ends with VIA_0_4.

Elsewhere: storing and reading the release (db/schema/expected_release.py).
"""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final, NamedTuple

from supervisor.errors import SettingsInvalid

VARIABLE: Final = "SUPERVISOR_AS_RELEASE"
RELEASES: Final = ("0.1", "0.2", "0.3", "0.4", "0.5", "0.6", "0.7", "0.8", "0.9", "0.10", "0.11")
VIA_0_4: Final = "-via-0.4"


class Point(NamedTuple):
    """A behaviour that the release *since* has changed: what happens in a *case*, *before* and *now*.

    *forced_by_0_4* means that release 0.4.0 had the new behaviour in every database.
    """

    case: str
    before: str
    now: str
    since: str = "0.3"
    forced_by_0_4: bool = False


POINTS: Final[Mapping[str, Point]] = {
    "timeout_around_wait": Point(
        "`asyncio.timeout` surrounds a wait in a workflow",
        "the timeout starts again in each run",
        "the time spent waiting counts towards the timeout",
    ),
    "handled_error": Point(
        "a handler catches a step's error, runs another step, and then raises",
        "the job is retried",
        "the job is dead",
    ),
    "caught_refusal": Point(
        "a handler catches `InDoubt` or `InvalidStep`",
        "the handler continues",
        "the job is dead",
    ),
    "lossy_value": Point(
        "storing a step's result as JSON would lose a subclass, a secret or a field",
        "the result is stored with that loss",
        "the job is dead",
    ),
    "skipped_block": Point(
        "a replay reads a variable that a skipped `step_transaction` block had changed",
        "the handler continues without the change",
        "the job is dead",
    ),
    "changed_gather": Point(
        "a replay passes a different number of jobs to `job.gather`",
        "the call returns the recorded results",
        "the job is dead",
    ),
    "changed_arguments": Point(
        "several branches use the same step name, and the step's arguments change in a replay",
        "the steps are matched by their order",
        "the job is dead unless the steps have `item=`",
    ),
    "step_in_transaction": Point(
        "a step writes in a transaction that was opened around it",
        "the write is allowed",
        "the job is dead",
    ),
    "session_engine": Point(
        "`job_session` or `job_atomic` is configured for a different database, login or isolation level",
        "the block runs anyway",
        "the block raises an error",
    ),
    "session_state": Point(
        "a transaction block leaves a temporary table, `SET`, lock or adapter on its connection",
        "the next block of the same run can use it",
        "it is removed when the block ends",
    ),
    "commit_in_sql": Point(
        "a handler executes `COMMIT` as SQL in the job's transaction",
        "the transaction commits early",
        "the statement is rejected",
    ),
    "start_method": Point(
        "a handler uses `multiprocessing`",
        "the start method is `forkserver`",
        "the start method is Python's default",
    ),
    "detached_program": Point(
        "a handler leaves a subprocess running in the background",
        "the subprocess outlives the worker",
        "the subprocess needs `outlive` to outlive the worker",
    ),
    "rehearsal_files": Point(
        "a job changes a file during a dry run (`--rehearse`)",
        "the file is changed",
        "the change is rejected",
    ),
    "sql_limits": Point(
        "a SQL function is given a value that exceeds the limits of the Python API",
        "the value is accepted with a warning",
        "the value is rejected",
    ),
    "sleeping_jobs": Point(
        "a job sleeps in a step, or snoozes",
        "`--status scheduled` includes the sleeping job, and a canary counts a snooze as a success",
        "a sleeping job needs `--status waiting`, and a canary waits for a snoozed job",
        forced_by_0_4=True,
    ),
    "transaction_in_step": Point(
        "a step uses `job.transaction()`, `job_session` or `job_atomic` in a handler without strict replay",
        "the transaction commits when its `with` block ends",
        "the transaction commits when the step returns",
        since="0.4",
    ),
    "follow_ups": Point(
        "a job has a failure handler (`when_dead`) or child jobs",
        "they are independent jobs, and a retry repeats every step after a compensated one",
        "they inherit the job's tags, and the failure handler holds the job's keys and cancels its child jobs",
        since="0.4",
        forced_by_0_4=True,
    ),
    "task_factory": Point(
        "you use a custom task factory, and a step after `asyncio.wait` gets different arguments in a replay",
        "the step returns its recorded result",
        "the job is dead",
        since="0.4",
        forced_by_0_4=True,
    ),
    "worker_process": Point(
        "your code sets the root log level, seeds numpy or torch at import, or starts a subprocess in a new session",
        "the worker may override the log level, reseed the generator and terminate the subprocess",
        "the worker changes none of them",
        since="0.4",
        forced_by_0_4=True,
    ),
    "prepared_statement": Point(
        "a transaction block executes `PREPARE` as SQL",
        "the statement stays on that connection, for later blocks and jobs",
        "the statement is deallocated when the block ends",
        since="0.5",
    ),
    "expected_error": Point(
        "a Celery task raises an exception that is listed in its `throws`",
        "the job is dead",
        "the job is done",
        since="0.5",
    ),
    "memory_broker": Point(
        "a Celery producer uses the broker URL `memory://` outside of tests",
        "its tasks are enqueued as jobs",
        "its tasks stay in memory",
        since="0.5",
    ),
    "celery_print": Point(
        "a Celery task calls `print`",
        "the text goes to stdout",
        "the text goes to the log",
        since="0.5",
    ),
    "celery_atexit": Point(
        "a Celery application registers an `atexit` function at import",
        "each worker calls the function",
        "only the companion process, which runs beat, calls the function",
        since="0.5",
    ),
}

LATEST: Final = max((point.since for point in POINTS.values()), key=RELEASES.index)
"""The last release that has changed a point. New databases expect it."""

_database_releases: Final = [LATEST]
_logged_warnings: Final[set[tuple[str, str | None]]] = set()


def keeps(name: str, kind: str | None) -> bool:
    """Whether the point *name* has its old behaviour. Ask where the new one would differ for the handler of *kind*.

    If so, a warning names the handler, once in each process. None stands for code outside of a handler.
    """
    if not is_kept(name):
        return False
    remedy = f"when your handlers are ready for the new behaviour, run `supervisor migrate --as-release {LATEST}`"
    _warn_once("compatibility.kept", name, kind, difference(name), remedy)
    return True


def warn_of_change(name: str, kind: str | None, reason: str) -> None:
    """The point *name* has its new behaviour, as *reason* says. Warn if the code may expect the old one."""
    if is_release_unknown():
        previous_release = RELEASES[RELEASES.index(POINTS[name].since) - 1]
        remedy = (
            f"a new application needs no change, and {VARIABLE}={LATEST} turns this warning off. "
            f"Only code that was written for release {previous_release} needs {VARIABLE}={previous_release}"
        )
        _warn_once("compatibility.changed", name, kind, reason, remedy)


def _warn_once(event: str, name: str, kind: str | None, reason: str, remedy: str) -> None:
    if (name, kind) not in _logged_warnings:
        from supervisor.runtime.log import get_logger  # producers import this module, and no logging

        _logged_warnings.add((name, kind))
        get_logger("compatibility").warning(event, point=name, kind=kind, reason=reason, remedy=remedy)


def expected() -> str:
    """The release whose behaviour this process has now."""
    return release_from_environment() or _database_releases[-1]


def is_release_unknown() -> bool:
    """Whether nothing tells for which release the code was written, as in a new database."""
    return release_from_environment() is None and _database_releases[-1] == LATEST


def comes_from_before_0_4() -> bool:
    """Whether the code was written for release 0.3.0 or earlier, and was not adapted to 0.4.0."""
    return expected() in RELEASES[: RELEASES.index("0.4")]


def comes_from_before_0_5() -> bool:
    """Whether the code was written for release 0.4.0 or earlier."""
    return expected().removesuffix(VIA_0_4) in RELEASES[: RELEASES.index("0.5")]


def is_kept(name: str) -> bool:
    """Do what `keeps` does, without the warning: for a choice that comes before any difference shows."""
    return _is_kept_by(expected(), POINTS[name])


def legacy_behaviours_of(release: str) -> list[str]:
    """The names of the points that have their old behaviour for programs of *release*."""
    return [name for name, point in POINTS.items() if _is_kept_by(release, point)]


def difference(name: str) -> str:
    """What the point *name* changes, in two sentences."""
    point = POINTS[name]
    return f"if {point.case}, {point.before}. With the behaviour of release {point.since}, {point.now}"


def changed_meaning(release: str | None, stored_release: str) -> str | None:
    """Explain what *release* does differently than under 0.4.0, if *stored_release* shows that 0.4.0 was in use."""
    if release not in RELEASES[: RELEASES.index("0.4")] or not (
        stored_release == "0.4" or stored_release.endswith(VIA_0_4)
    ):
        return None
    points = ", ".join(name for name in legacy_behaviours_of(release) if POINTS[name].forced_by_0_4)
    return (
        f"release 0.4.0 has migrated this database, and the value {release} now restores more old behaviour than it "
        f"did in 0.4.0: {points}, and a job is no longer retried if it fails after a transaction in a step"
    )


def release_from_environment() -> str | None:
    """The release that the environment names, if it does. Raises SettingsInvalid."""
    text = os.environ.get(VARIABLE, "").strip().strip("'\"")
    try:
        return release_of(text) if text else None
    except ValueError as error:
        raise SettingsInvalid([f"{VARIABLE}: {error}"]) from None


def release_of(text: str) -> str:
    """The release that "0.2", "0.2.0" or "0.2-via-0.4" names. Raises ValueError if this code does not know it."""
    if text.removesuffix(VIA_0_4) in RELEASES[: RELEASES.index("0.4")]:
        return text
    release, _, patch = text.rpartition(".") if text.count(".") == 2 else (text, "", "0")
    if release not in RELEASES or not patch.isdigit():
        raise ValueError(f"must be one of the releases {', '.join(RELEASES)}, not {text!r}")
    return release


def set_expected_release(release: str) -> None:
    """From now on, this process runs the jobs of a database that expects *release*."""
    _database_releases[0] = release


@contextmanager
def expecting(release: str) -> Iterator[None]:
    """Set the expected release until the block ends. It holds for all threads, because a handler may start some."""
    _database_releases.append(release)
    try:
        yield
    finally:
        del _database_releases[_database_releases.index(release, 1)]


def _is_kept_by(release: str, point: Point) -> bool:
    """A release that this code does not know was stored by a later one."""
    if not point.forced_by_0_4:
        release = release.removesuffix(VIA_0_4)
    return release in RELEASES[: RELEASES.index(point.since)]

"""The behaviours that a database keeps from an earlier release, because its programs were written for that one.

    SUPERVISOR_AS_RELEASE, else what `migrate` has stored, else LATEST --> the expected release --> keeps(point)

Always true: POINTS has every such behaviour, and docs/upgrades.md has the same rows. The code asks for each by its
name, in one place. A point belongs here only if right programs need the old behaviour, and others need the new one.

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
RELEASES: Final = ("0.1", "0.2", "0.3", "0.4", "0.5")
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
        "`asyncio.timeout` surrounds a wait", "it limits each run", "it also counts the time of the wait"
    ),
    "handled_error": Point(
        "a handler answers a step's error by another step, then raises", "the job is retried", "the job is dead"
    ),
    "caught_refusal": Point("a handler catches `InDoubt` or `InvalidStep`", "it goes on", "the job is dead"),
    "lossy_value": Point(
        "a step's value would come back without a subclass, secret or field", "it is stored so", "the job is dead"
    ),
    "skipped_block": Point(
        "a later run reads what a `step_transaction` did in memory", "it goes on without that", "the job is dead"
    ),
    "changed_gather": Point(
        "a later run gives a `gather` another number of jobs", "it gets the stored results", "the job is dead"
    ),
    "changed_arguments": Point(
        "branches share a step's name, and its arguments differ between runs", "their order decides", "it needs `item=`"
    ),
    "step_in_transaction": Point("a step writes in a surrounding transaction", "it may", "the job is dead"),
    "session_engine": Point(
        "`job_session` or `job_atomic` meets another database, login or isolation level",
        "the block goes on",
        "it is refused",
    ),
    "session_state": Point(
        "a block leaves a temporary table, `SET`, lock or adapter",
        "the run's next block can use it",
        "it ends with the block",
    ),
    "commit_in_sql": Point("a job's transaction sends `COMMIT` as SQL", "it commits early", "it is refused"),
    "start_method": Point("a handler uses `multiprocessing`", "it has `forkserver`", "it has Python's default"),
    "detached_program": Point(
        "a handler leaves a program in the background", "that outlives the worker", "it needs `outlive`"
    ),
    "rehearsal_files": Point("a rehearsed job changes a file", "the change stays", "it is refused"),
    "sql_limits": Point("SQL passes a value beyond Python's limits", "it is taken with a warning", "it is refused"),
    "sleeping_jobs": Point(
        "a job sleeps in a step, or snoozes",
        "`--status scheduled` includes it, and a canary counts a snooze as a success",
        "a sleep needs `--status waiting`, and a canary waits for the snooze",
        forced_by_0_4=True,
    ),
    "transaction_in_step": Point(
        "a step of a handler that is not strict uses `job.transaction()`, `job_session` or `job_atomic`",
        "the transaction commits when its `with` block ends",
        "the transaction commits when the step returns",
        since="0.4",
    ),
    "follow_ups": Point(
        "a job has a failure handler (`when_dead`) or child jobs",
        "they are independent jobs, and a retry repeats every step after a compensated one",
        "they inherit the job's tags, and the failure handler holds its keys and cancels its child jobs",
        since="0.4",
        forced_by_0_4=True,
    ),
    "task_factory": Point(
        "with your own task factory, a step after `asyncio.wait` gets other arguments in a replay",
        "it returns its recorded result",
        "the job is dead",
        since="0.4",
        forced_by_0_4=True,
    ),
    "worker_process": Point(
        "your code sets the root log level, seeds numpy or torch at import, or leaves a subprocess in a new session",
        "the worker may override the level, renew the seed and end the subprocess",
        "the worker leaves all three alone",
        since="0.4",
        forced_by_0_4=True,
    ),
    "expected_error": Point(
        "a Celery task raises an error that its `throws` lists", "the job is dead", "the job is done", since="0.5"
    ),
    "memory_broker": Point(
        "a Celery caller outside of tests has the broker URL `memory://`",
        "its tasks become jobs",
        "its tasks stay in memory",
        since="0.5",
    ),
    "celery_print": Point("a Celery task prints", "the text goes to stdout", "the text goes to the log", since="0.5"),
    "celery_atexit": Point(
        "a Celery application registers an `atexit` function at import",
        "each worker calls it",
        "only the companion process calls it",
        since="0.5",
    ),
}

LATEST: Final = max((point.since for point in POINTS.values()), key=RELEASES.index)
"""The last release that has changed a point. New databases expect it."""

_of_databases: Final = [LATEST]
_warned: Final[set[tuple[str, str | None]]] = set()


def keeps(name: str, kind: str | None) -> bool:
    """Whether the point *name* has its old behaviour. Ask where the new one would differ for the handler of *kind*.

    If so, a warning names the handler, once in each process. None stands for code outside of a handler.
    """
    if not is_kept(name):
        return False
    remedy = f"when your handlers are ready for that, run `supervisor migrate --as-release {LATEST}`"
    _warn_once("compatibility.kept", name, kind, difference(name), remedy)
    return True


def warn_of_change(name: str, kind: str | None, reason: str) -> None:
    """The point *name* has its new behaviour, as *reason* says. Warn if the code may expect the old one."""
    if is_unknown():
        before = RELEASES[RELEASES.index(POINTS[name].since) - 1]
        remedy = (
            f"if your code was written for release {before}, set {VARIABLE}={before}. "
            f"Otherwise {VARIABLE}={LATEST} turns this warning off"
        )
        _warn_once("compatibility.changed", name, kind, reason, remedy)


def _warn_once(event: str, name: str, kind: str | None, reason: str, remedy: str) -> None:
    if (name, kind) not in _warned:
        from supervisor.runtime.log import get_logger  # producers import this module, and no logging

        _warned.add((name, kind))
        get_logger("compatibility").warning(event, point=name, kind=kind, reason=reason, remedy=remedy)


def expected() -> str:
    """The release whose behaviour this process has now."""
    return chosen() or _of_databases[-1]


def is_unknown() -> bool:
    """Whether nothing tells for which release the code was written, as in a new database."""
    return chosen() is None and _of_databases[-1] == LATEST


def comes_from_before_0_4() -> bool:
    """Whether the code was written for release 0.3.0 or earlier, and was not adapted to 0.4.0."""
    return expected() in RELEASES[: RELEASES.index("0.4")]


def is_kept(name: str) -> bool:
    """Do what `keeps` does, without the warning: for a choice that comes before any difference shows."""
    return _is_kept_by(expected(), POINTS[name])


def kept_by(release: str) -> list[str]:
    """The names of the points that have their old behaviour for programs of *release*."""
    return [name for name, point in POINTS.items() if _is_kept_by(release, point)]


def difference(name: str) -> str:
    """What the point *name* changes, in two sentences."""
    point = POINTS[name]
    return f"if {point.case}, {point.before}. As release {point.since}, {point.now}"


def chosen() -> str | None:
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


def expect(release: str) -> None:
    """From now on, this process runs the jobs of a database that expects *release*."""
    _of_databases[0] = release


@contextmanager
def expecting(release: str) -> Iterator[None]:
    """Do what `expect` does, until the block ends. It holds for all threads, because a handler may start some."""
    _of_databases.append(release)
    try:
        yield
    finally:
        del _of_databases[_of_databases.index(release, 1)]


def _is_kept_by(release: str, point: Point) -> bool:
    """A release that this code does not know was stored by a later one."""
    if not point.forced_by_0_4:
        release = release.removesuffix(VIA_0_4)
    return release in RELEASES[: RELEASES.index(point.since)]

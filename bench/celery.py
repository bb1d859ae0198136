"""One Celery application on the service, and on Celery's prefork workers with Redis. Both have as many processes.

Each empties four backlogs of empty tasks: by default and with `acks_late`, each without and with results. Then tasks
come one by one: pickup is the time from the call of `delay` to the start. Celery has its default settings. Redis writes
nothing to disk.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple
from unittest.mock import patch

from bench.tools.ground import Ground, in_turns, opened, server_options
from bench.tools.isolated_jobs import starts
from bench.tools.redis_server import redis_server
from bench.tools.report import Comparison, Report, Say, Shown, Table
from bench.tools.service import ROOT, BenchService
from bench.tools.stats import Summary


class _Backlog(NamedTuple):
    figure: str
    task: str
    ignore_result: bool
    target: float  # the ratio to Redis that the supervisor should reach


HELP: Final = "a Celery application here and on Redis; needs redis-server"
_APP: Final = "bench.tools.celery_tasks:app"
_BACKLOGS: Final = {
    "without results": _Backlog("celery-without", "empty", ignore_result=True, target=1.5),
    "with results": _Backlog("celery-with", "empty", ignore_result=False, target=1),
    "acks_late, without results": _Backlog("celery-late-without", "empty_late", ignore_result=True, target=2),
    "acks_late, with results": _Backlog("celery-late-with", "empty_late", ignore_result=False, target=2),
}
_NOTE_EVERY: Final = 50
_PICKUPS: Final = 50


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--jobs", type=int, default=2000, metavar="N", help="tasks per backlog (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds of each (default: %(default)s)")
    parser.add_argument("--processes", type=int, default=2, metavar="N", help="workers (default: %(default)s)")
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure both in turns."""
    with opened(options, say) as ground:
        found = in_turns(["supervisor", "Redis"], options.rounds, lambda name, _: _measure(ground, name, options))
    rows = [
        (figure, *(f"{statistics.median(one[figure] for one in rounds):,.2f}" for rounds in found.values()))
        for figure in found["Redis"][0]
    ]
    table = Table("celery", ("", *found), rows)
    say(table.markdown())
    shown = []
    for backlog, what in _BACKLOGS.items():
        figure = f"tasks a second, {backlog}"
        ratios = [ours[figure] / theirs[figure] for ours, theirs in zip(*found.values(), strict=True)]
        shown.append(Shown.at_least(what.figure, figure, what.target, "Redis", Summary.of(ratios)))
    line = (
        f"celery: {shown[0].measured} the rate on Redis, and {shown[2].measured} with acks_late "
        f"({options.processes} processes; {ground.where()})"
    )
    here, there = ([one["tasks a second, without results"] for one in rounds] for rounds in found.values())
    compared = Comparison.of_rates("Empty Celery tasks", here, {"celery on Redis": there})
    return Report(line, {**ground.facts(), "rounds": found}, [table], shown=shown, comparisons=[compared])


def _measure(ground: Ground, name: str, options: argparse.Namespace) -> dict[str, float]:
    from celery import Celery

    import bench.tools.celery_tasks  # noqa: F401 - each application gets its task

    with ground.database("celery") as url, redis_server() as port, tempfile.TemporaryDirectory() as notes:
        redis = f"redis://127.0.0.1:{port}"
        broker, backend = (redis, redis) if name == "Redis" else ("supervisor://", "supervisor.celery:Backend")
        env = {"CELERY_BROKER_URL": broker, "CELERY_RESULT_BACKEND": backend, "SUPERVISOR_DATABASE_URL": url}
        with patch.dict(os.environ, env, BENCH_NOTES=notes), Celery("bench") as app:
            found, noted = {}, max(1, options.jobs // _NOTE_EVERY)
            for backlog, what in _BACKLOGS.items():
                task, took = app.tasks[what.task], []
                for number in range(noted * _NOTE_EVERY + 1):
                    began = time.monotonic()
                    task.apply_async(() if number % _NOTE_EVERY else [backlog], ignore_result=what.ignore_result)
                    took.append(time.monotonic() - began)
                found[f"delay, {backlog}, ms"] = 1000 * statistics.median(took)
            count = options.processes
            with _prefork(count) if name == "Redis" else BenchService(url, celery=_APP, handlers="", processes=count):
                for backlog in _BACKLOGS:
                    times = starts(Path(notes, backlog), noted + 1)
                    found[f"tasks a second, {backlog}"] = noted * _NOTE_EVERY / (max(times) - min(times))
                waits = []
                for number in range(_PICKUPS):
                    began = time.monotonic()
                    app.tasks["empty"].apply_async(["pickup"], ignore_result=True)
                    waits.append(starts(Path(notes, "pickup"), number + 1)[-1] - began)
    return {**found, "pickup, ms": 1000 * statistics.median(waits)}


@contextmanager
def _prefork(processes: int) -> Iterator[None]:
    words = [sys.executable, "-m", "celery", "-q", "-A", _APP, "worker", "--concurrency", str(processes)]
    with subprocess.Popen(words, cwd=ROOT, stdout=subprocess.DEVNULL, start_new_session=True) as worker:
        try:
            yield
        finally:
            worker.terminate()

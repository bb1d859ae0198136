"""One Celery application on the service, and on Celery's prefork workers with Redis or PGMQ as their broker.

Each side has as many processes, and empties backlogs of empty tasks: by default, with `acks_late`, and with results.
Then tasks come one by one: pickup is the time from the call of `delay` to the start. Redis writes nothing to disk.
PGMQ is only a broker, so its sides leave out the backlog with results.

Elsewhere: the application and its producer (tools/celery_tasks.py).
"""

import argparse
import json
import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from bench.drain import against, peers
from bench.tools.ground import Ground, in_turns, opened, server_options
from bench.tools.isolated_jobs import starts
from bench.tools.redis_server import redis_server
from bench.tools.report import Comparison, Report, Say, Shown, Table
from bench.tools.service import ROOT, BenchService
from bench.tools.stats import Summary, readable


class _Backlog(NamedTuple):
    figure: str
    task: str
    ignore_result: bool
    target: float  # the ratio to Redis that the supervisor should reach


HELP: Final = "a Celery application here, and on Celery's workers with Redis and with PGMQ"
_MODULE: Final = "bench.tools.celery_tasks"
_OURS: Final = "pg-supervisor"
_REDIS: Final = "Redis"
# The server has no extension. The package pgmq installs the same objects with plain SQL.
_INSTALL_PGMQ: Final = (
    "import sys, psycopg; from pgmq.install import get_embedded_install_sql as sql\n"
    "with psycopg.connect(sys.argv[1]) as conn: conn.execute(sql())"
)
_PGMQ: Final[dict[str, dict[str, Any]]] = {
    "PGMQ": {"broker_transport_options": {"init_extension": False}},
    "tuned PGMQ": {
        "worker_prefetch_multiplier": 64,
        "broker_transport_options": {
            "init_extension": False,
            "use_notify": True,
            "notify_throttle_interval_ms": 0,
            "poll_interval_ms": 5,
            "polling_interval": 0.01,
        },
    },
}
_BACKLOGS: Final = {
    "by default": _Backlog("celery-without", "empty", ignore_result=True, target=1.5),
    "with acks_late": _Backlog("celery-late-without", "empty_late", ignore_result=True, target=2),
    "with results": _Backlog("celery-with", "empty", ignore_result=False, target=1),
}
_RATE: Final = "tasks a second, by default"
_NOTE_EVERY: Final = 50

_Figures = dict[str, float]


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--jobs", type=int, default=2000, metavar="N", help="tasks per backlog (default: %(default)s)")
    parser.add_argument("--pickups", type=int, default=30, metavar="N", help="single tasks (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds of each (default: %(default)s)")
    parser.add_argument("--processes", type=int, default=2, metavar="N", help="workers (default: %(default)s)")
    against(parser, ["celery"])
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure all sides in turns."""
    pythons, versions = {_OURS: sys.executable}, {}
    if peer := peers(options, say).get("celery"):
        versions["celery"] = peer.version
        pythons |= dict.fromkeys([_REDIS, *_PGMQ], peer.command[0])
        if shutil.which("redis-server") is None:
            say("left out: Redis, because redis-server is missing: apt install redis-server")
            del pythons[_REDIS]
    with opened(options, say) as ground:

        def one(side: str, number: int) -> _Figures:
            found = _measure(ground, side, pythons[side], options)
            say(f"round {number}: {side} {readable(found[_RATE])} tasks/s")
            return found

        return _report(ground, in_turns(list(pythons), options.rounds, one), versions, options, say)


def _measure(ground: Ground, side: str, python: str, options: argparse.Namespace) -> _Figures:
    noted = max(1, options.jobs // _NOTE_EVERY)
    sizes = {"count": noted * _NOTE_EVERY + 1, "note_every": _NOTE_EVERY}
    backlogs = {
        name: {"task": one.task, "ignore_result": one.ignore_result, **sizes}
        for name, one in _BACKLOGS.items()
        if one.ignore_result or side not in _PGMQ
    }
    with ExitStack() as stack:
        url = stack.enter_context(ground.database("celery", schema=side == _OURS))
        notes = stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-celery-"))
        env = {"BENCH_NOTES": notes, **stack.enter_context(_broker(side, python, url))}
        calls = json.loads(_output([python, "-m", _MODULE, "fill", json.dumps(backlogs)], env))
        if side == _OURS:
            stack.enter_context(
                BenchService(url, env, celery=f"{_MODULE}:app", handlers="", processes=options.processes)
            )
        else:
            stack.enter_context(_prefork(python, env, options.processes))
        found = {}
        for name in backlogs:
            times = starts(Path(notes, name), noted + 1)
            found[f"tasks a second, {name}"] = noted * _NOTE_EVERY / (max(times) - min(times))
        waits = json.loads(_output([python, "-m", _MODULE, "pickup", str(options.pickups)], env))
    return {**found, "`delay`, ms": 1000 * calls["by default"], "pickup, ms": 1000 * statistics.median(waits)}


@contextmanager
def _broker(side: str, python: str, url: str) -> Iterator[dict[str, str]]:
    """Prepare the broker of *side*. Yield the variables with which the application finds it."""
    settings = {"BENCH_CELERY_SETTINGS": json.dumps(_PGMQ.get(side, {}))}
    if side in _PGMQ:
        _output([python, "-c", _INSTALL_PGMQ, url], {})
        yield {**settings, "CELERY_BROKER_URL": url.replace("postgresql://", "pgmq://")}
    elif side == _REDIS:
        with redis_server() as port:
            redis = f"redis://127.0.0.1:{port}"
            yield {**settings, "CELERY_BROKER_URL": redis, "CELERY_RESULT_BACKEND": redis}
    else:
        backend = {"CELERY_RESULT_BACKEND": "supervisor.celery:Backend", "SUPERVISOR_DATABASE_URL": url}
        yield {**settings, "CELERY_BROKER_URL": "supervisor://", **backend}


def _output(words: list[str], env: dict[str, str]) -> str:
    done = subprocess.run(words, cwd=ROOT, env=os.environ | env, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"a program of Celery's side has failed: {done.stderr[-1500:]}")
    return done.stdout


@contextmanager
def _prefork(python: str, env: dict[str, str], processes: int) -> Iterator[None]:
    words = [python, "-m", "celery", "-q", "-A", f"{_MODULE}:app", "worker", "--concurrency", str(processes)]
    with subprocess.Popen(
        words, cwd=ROOT, env=os.environ | env, stdout=subprocess.DEVNULL, start_new_session=True
    ) as worker:
        try:
            yield
        finally:
            os.killpg(worker.pid, signal.SIGKILL)  # a graceful shutdown would wait for a long poll


def _report(
    ground: Ground, found: dict[str, list[_Figures]], versions: dict[str, str], options: argparse.Namespace, say: Say
) -> Report:
    by_figure = {
        figure: {side: [one[figure] for one in rounds] for side, rounds in found.items() if figure in rounds[0]}
        for figure in found[_OURS][0]
    }
    rows = [
        (figure, *(readable(statistics.median(sides[side])) if side in sides else "-" for side in found))
        for figure, sides in by_figure.items()
    ]
    table = Table("celery", ("", *found), rows)
    say(table.markdown())
    shown = []
    for name, backlog in _BACKLOGS.items() if _REDIS in found else ():
        sides = by_figure[figure := f"tasks a second, {name}"]
        ratios = [ours / theirs for ours, theirs in zip(sides[_OURS], sides[_REDIS], strict=True)]
        shown.append(Shown.at_least(backlog.figure, figure, backlog.target, _REDIS, Summary.of(ratios)))
    rates = by_figure[_RATE]
    comparisons = [
        Comparison.of_rates(f"Celery tasks, against {side}", rates[_OURS], {f"Celery on {side}": rates[side]})
        for side in found
        if side != _OURS
    ]
    beside = "".join(f", {one.speed.median:.2f} x {one.other}" for one in comparisons)
    release = f"Celery {versions['celery']}; " if versions else ""
    line = (
        f"celery: {readable(statistics.median(rates[_OURS]))} tasks a second{beside} "
        f"({release}{options.processes} processes; {ground.where()})"
    )
    figures = {**ground.facts(), "rounds": found, "versions": versions}
    return Report(line, figures, [table], shown=shown, comparisons=comparisons)

"""Ordered jobs, limits by key, unique keys and Django's tasks, beside the other queues that have the same feature.

The service runs the rows of `bench options`, and a peer gets as many jobs with as many keys. Neither warms up, and both
are timed from the start of their first handler to the start of their last. A peer that is too slow for `--seconds` is
stopped, and its rate so far counts. Bulks are timed from the call to the commit, after one bulk to warm up.

Elsewhere: how each peer is set up for a feature (its program in peers/).
"""

import argparse
import sys
import time
from dataclasses import dataclass, replace
from functools import partial
from importlib.util import find_spec
from typing import Final

import psycopg

from bench.drain import against, peers
from bench.peers.crew import Crew, run_command
from bench.peers.env import Installed
from bench.peers.registry import KEEPERS, PEERS
from bench.tools.ground import Ground, in_turns, opened, processes_option, row, server_options, until_empty
from bench.tools.option_rows import ROWS
from bench.tools.report import Comparison, Report, Say, Shown, Table
from bench.tools.service import BenchService, django_environment
from bench.tools.stage import staged
from bench.tools.starts import watched_starts
from bench.tools.stats import Summary, readable
from bench.tools.workload import NOTHING

HELP: Final = "order, limits by key, unique keys and Django's tasks, against the queues that have them"
SERVICE: Final = "service"
_DEADLINE_S: Final = 120.0


@dataclass(frozen=True, slots=True)
class Use:
    """What a peer calls a feature, and the fastest of the numbers of workers that were tried on two cores."""

    named: str
    processes: int = 4
    concurrency: int = 1


@dataclass(frozen=True, slots=True)
class Case:
    """One comparison. Its name is that of a row of `bench options`, or is in `_DJANGO_ROWS`."""

    what: str
    feature: str
    jobs: int
    uses: dict[str, Use]


CASES: Final = {
    "order": Case("Jobs in order within each of 1,000 keys", "order", 10_000, {
        "graphile-worker": Use("named queues", 4, 24),
        "pg-boss": Use("`key_strict_fifo`", 2, 500),
        "procrastinate": Use("`lock`", 4, 10),
    }),
    "order-one": Case("Jobs in order within one key", "order", 1_000, {
        "graphile-worker": Use("a named queue", 1, 1),
        "pg-boss": Use("`key_strict_fifo`", 1, 1),
        "procrastinate": Use("`lock`", 1, 1),
    }),
    "concurrency": Case("Concurrency limit for each of 100 keys", "limit", 10_000, {
        "pg-boss": Use("`groupConcurrency`", 2, 250),
        "pgqueuer": Use("`concurrency_limit` of 100 entrypoints", 2, 250),
    }),
    "concurrency-one": Case("Concurrency limit for one key", "limit", 5_000, {
        "pg-boss": Use("`groupConcurrency`", 1, 40),
        "pgqueuer": Use("`concurrency_limit`", 2, 20),
    }),
    "bulk-unique": Case("Bulk enqueue with unique keys", "unique", 10_000, {
        "graphile-worker": Use("`jobKey`"),
        "pg-boss": Use("`singletonKey`, `exclusive`"),
        "pgqueuer": Use("`dedupe_key`"),
        "procrastinate": Use("`queueing_lock`"),
    }),
    "django": Case("Django tasks", "", 2_000, {"django-tasks-db": Use("`db_worker`")}),
    "django-query": Case("a Django task with one query, and `CONN_MAX_AGE`", "", 2_000, {}),
    "django-connect": Case("the same with Django's default, a new connection for each task", "", 2_000, {}),
}  # fmt: skip
_DJANGO_ROWS: Final[dict[str, dict[str, str]]] = {
    "django": {},
    "django-query": {"BENCH_QUERY": "1"},
    "django-connect": {"BENCH_QUERY": "1", "BENCH_DEFAULT_CONNECTIONS": "1"},
}
"""The variables that peers/django_settings.py and peers/django_task.py read."""


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--rows", default="", metavar="ROW,...", help=f"of {', '.join(CASES)} (default: all)")
    parser.add_argument("--jobs", type=int, metavar="N", help="jobs per round (default: each row's own number)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds per case (default: %(default)s)")
    processes_option(parser)
    parser.add_argument(
        "--seconds", type=float, default=30, metavar="S", help="how long a peer runs at most (default: %(default)s)"
    )
    against(parser, tuple(dict.fromkeys(name for case in CASES.values() for name in case.uses)))
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure the service and its peers in turns, case by case."""
    names = list(filter(None, options.rows.split(","))) or list(CASES)
    if unknown := [name for name in names if name not in CASES]:
        raise SystemExit(f"unknown rows: {', '.join(unknown)}; there are {', '.join(CASES)}")
    has_tasks = find_spec("django") and (find_spec("django.tasks") or find_spec("django_tasks"))
    if _DJANGO_ROWS.keys() & names and not has_tasks:
        say("left out: the row django needs Django's tasks: pip install '.[dev]'")
        names = [name for name in names if name not in _DJANGO_ROWS]
    others = peers(options, say)
    emptied: dict[str, list[float]] = {name: [] for name in names}
    with opened(options, say) as ground:

        def one(name: str, who: str, number: int) -> float:
            jobs = options.jobs or CASES[name].jobs
            if who != SERVICE:
                rate = _peer(ground, name, others[who], jobs, options.seconds)
            else:
                rate, whole = _service(ground, name, jobs, options.processes)
                emptied[name].append(whole)
            say(f"round {number}: {name}, {who} {readable(rate)} jobs/s")
            return rate

        rates = {
            name: in_turns([SERVICE, *filter(others.get, CASES[name].uses)], options.rounds, partial(one, name))
            for name in names
        }
        return _report(ground, rates, emptied, others, options, say)


def _service(ground: Ground, name: str, jobs: int, processes: int) -> tuple[float, float]:
    """The rate that is compared with a peer's, and the rate up to the empty queue, which versus.py compares."""
    with watched_starts() as starts:
        if name in _DJANGO_ROWS:
            whole = _django(ground, jobs, processes, _DJANGO_ROWS[name] | starts.env)
        else:
            with staged(ground, None, processes, starts.env) as stage:
                whole = stage.measure(ROWS[name], jobs, warm=ROWS[name].bulk).rate
        return whole if CASES[name].feature == "unique" else jobs / starts.seconds(), whole


def _peer(ground: Ground, name: str, peer: Installed, jobs: int, seconds: float) -> float:
    case, use = CASES[name], CASES[name].uses[peer.peer.name]
    if name in ROWS:
        limit = ROWS[name].options.get("concurrency_limit", 0)
        peer = replace(peer, workload=replace(NOTHING, feature=case.feature, keys=ROWS[name].keys, limit=limit))
    with ground.database("features", schema=False) as url, psycopg.connect(url, autocommit=True) as watch:
        run_command(peer, "setup", url)
        adds = case.feature == "unique"
        warm = -(-jobs // 10) if adds else 0
        took = run_command(peer, "fill", url, jobs, 1, warm)["seconds"]
        if (queued := row(watch, peer.peer.left)[0]) != jobs + warm:
            raise RuntimeError(f"{peer.peer.name} has {queued} jobs after {jobs + warm} were added")
        if adds:
            return float(jobs / took)
        watch.execute("analyze")
        with Crew(peer, url, processes=use.processes, concurrency=use.concurrency, mode="drain") as crew:
            crew.go()
            return crew.rate(jobs, seconds)


def _django(ground: Ground, jobs: int, processes: int, variables: dict[str, str]) -> float:
    """Django has no bulks, so the tasks are queued first. The clock begins when their queue is resumed."""
    producer = Installed(PEERS["django-tasks-db"], (sys.executable, "-m", "bench.peers.django_db"), "")
    with ground.database("features") as url, psycopg.connect(url, autocommit=True) as watch:
        env = django_environment(url) | variables
        run_command(producer, "fill", url, jobs, env=env)
        watch.execute("select supervisor.pause_queue('default')")
        with BenchService(url, env, processes=processes, handlers="supervisor.django.handlers") as service:
            began = time.monotonic()
            watch.execute("select supervisor.resume_queue('default')")
            until_empty(watch, service, jobs, _DEADLINE_S)
            seconds = time.monotonic() - began
        if (done := row(watch, "select count(*) from supervisor.history")[0]) != jobs:
            raise RuntimeError(f"{done} of {jobs} tasks are done: {service.tail()}")
    return jobs / seconds


def _report(
    ground: Ground, rates: dict[str, dict[str, list[float]]], emptied: dict[str, list[float]],
    others: dict[str, Installed], options: argparse.Namespace, say: Say,
) -> Report:  # fmt: skip
    rows, shown, ahead = [], [], {}
    for name, found in rates.items():
        title = ROWS[name].title if name in ROWS else "a Django task" if name == "django" else CASES[name].what
        for who, each in found.items():
            rate = Summary.of(each)
            figures = (readable(rate.median), f"{readable(rate.low)}-{readable(rate.high)}")
            if who == SERVICE:
                rows.append((title, who, *figures, "-"))
                continue
            ratio = Summary.of([ours / theirs for ours, theirs in zip(found[SERVICE], each, strict=True)])
            rows.append(
                ("", f"{who} {others[who].version}: {CASES[name].uses[who].named}", *figures, f"{ratio.median:.2f} x")
            )
            shown.append(Shown.at_least(f"features-{name}-{who}", title, 1, who, ratio))
            ahead[f"{title} on {who}"] = ratio.median
    table = Table("features", ("a job with", "queue", "jobs/s", "spread", "service / row"), rows)
    say(table.markdown())
    line = "features: no other queue was run"
    if ahead:
        closest = min(ahead, key=ahead.__getitem__)
        line = (
            f"features: the service is faster in {sum(ratio > 1 for ratio in ahead.values())} of {len(ahead)} "
            f"comparisons. Its lowest ratio is {ahead[closest]:.2f} x, against {closest}"
        )
    return Report(
        f"{line} ({options.processes} workers; {ground.where()})",
        {
            **ground.facts(),
            "jobs_per_s": {
                name: {who: Summary.of(each).as_dict() for who, each in found.items()} for name, found in rates.items()
            },
            "emptied_per_s": emptied,
            "versions": {name: one.version for name, one in others.items()},
        },
        [table],
        None,
        shown,
        comparisons=[
            Comparison.of_rates(CASES[name].what, found[SERVICE], queues, KEEPERS)
            for name, found in rates.items()
            if (queues := {who: each for who, each in found.items() if who != SERVICE})
        ],
    )

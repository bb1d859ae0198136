"""Workloads that nobody chose: the default settings against pacing turned off, and against earlier releases.

A seed draws one to three kinds, in threads or async, of 10 ms to 2 s, with any share of computing and 1 to 300 waits.
It also draws the slots, the priorities, and whether the kinds are mixed or follow each other. The clock runs from the
commit of all jobs to the end of the last one, on workers that have not seen these kinds before.
"""

import argparse
import json
import math
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import psycopg

from bench.tools.ground import Ground, in_turns, opened, processes_option, server_options, until
from bench.tools.report import Report, Say, Shown, Table
from bench.tools.service import ROOT, BenchService
from bench.versus import checkout

HELP: Final = "random workloads that compute and wait, against pacing turned off and against releases"
_DEFAULT: Final = "default"
_OFF: Final = "off"
_MOST_RATIO: Final = 1.1
_TOGETHER_S: Final = 0.5  # threads and tasks that are started together reach their handlers in any order


class Kind(NamedTuple):
    """Jobs that take *seconds* on average if they run alone, and compute for a *share* of that."""

    name: str
    seconds: float
    share: float
    waits: int
    waits_first: bool
    priority: int

    def __str__(self) -> str:
        rank = f", priority {self.priority}" if self.priority else ""
        return f"{self.name.partition('-')[0]} {1000 * self.seconds:.0f} ms, {self.share:.0%}, {self.waits} waits{rank}"


class Drawn(NamedTuple):
    """The *slots* of each worker, and the kind and the payload of each job in the order of the enqueue."""

    slots: int
    kinds: list[Kind]
    jobs: list[tuple[Kind, dict[str, float]]]


class Result(NamedTuple):
    """The time for all jobs, and whether priorities held."""

    seconds: float
    kept_rank: bool


def draw(seed: int, seconds: float, workers: int) -> Drawn:
    """A workload that so many *workers* need at least *seconds* for."""
    rng = random.Random(seed)
    slots, priorities = rng.choice([1, 3, 10, 10, 10, 25, 100]), rng.choice([[0], [0], [-5, 0, 5]])
    kinds = []
    for number in range(rng.randint(1, 3)):
        name, length_s = f"{rng.choice(['thread', 'thread', 'async'])}-{number}", 0.01 * 200 ** rng.random()
        share = rng.choice([0.0, 1.0, rng.random(), rng.random() ** 2, rng.random() ** 3, rng.random() ** 4])
        most_waits = min(300, math.ceil(500 * length_s * (1 - share)) or 1)  # a wait takes 2 ms or more
        waits = rng.choice([1, round(most_waits ** rng.random()), most_waits])
        kinds.append(Kind(name, length_s, share, waits, rng.random() < 0.5, rng.choice(priorities)))
    jobs: list[tuple[Kind, dict[str, float]]] = []
    computing_s = running_s = 0.0
    while max(computing_s, running_s / slots) < seconds * workers and len(jobs) < 2000 * seconds:
        [kind] = rng.choices(kinds, [one.seconds**-0.5 for one in kinds])
        length_s = kind.seconds * rng.uniform(0.5, 1.5)
        computing_s, running_s = computing_s + kind.share * length_s, running_s + length_s
        part_s, wait_s = (share * length_s / kind.waits for share in (kind.share, 1 - kind.share))
        before_s, after_s = (0.0, part_s) if kind.waits_first else (part_s, 0.0)
        jobs.append((kind, {"before_s": before_s, "wait_s": wait_s, "after_s": after_s, "waits": kind.waits}))
    if rng.random() < 0.3:
        jobs.sort(key=lambda job: job[0].name[-1])
    return Drawn(slots, kinds, [(kind, {"n": n, **payload}) for n, (kind, payload) in enumerate(jobs)])


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--seed", type=int, default=1, help="of the first workload (default: %(default)s)")
    parser.add_argument("--workloads", type=int, default=40, metavar="N", help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=4, help="the least time of each (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=1, metavar="N", help="rounds of each (default: %(default)s)")
    parser.add_argument(
        "--versus", default=_OFF, metavar="NAME,...", help="'off' for no pacing, and commits (default: %(default)s)"
    )
    processes_option(parser)
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure all sides in turns, workload by workload."""
    others = options.versus.split(",")
    ratios: dict[str, dict[int, float]] = {name: {} for name in others}
    with opened(options, say) as ground, ExitStack() as stack:
        trees = {name: stack.enter_context(checkout(name)) for name in others if name != _OFF}
        for seed in range(options.seed, options.seed + options.workloads):
            drawn = draw(seed, options.seconds, options.processes)
            measure = partial(_measure, ground, trees, drawn, options.processes)
            found = in_turns([_DEFAULT, *others][:: 1 if seed % 2 else -1], options.rounds, measure)
            times = {name: statistics.median(one.seconds for one in rounds) for name, rounds in found.items()}
            lost_rank = [name for name, rounds in found.items() if not all(one.kept_rank for one in rounds)]
            for name in others:
                if name not in lost_rank or _DEFAULT in lost_rank:
                    ratios[name][seed] = times[_DEFAULT] / times[name]
            against = ", ".join(f"{times[_DEFAULT] / times[name]:.2f} x {name}" for name in others)
            what = f"{len(drawn.jobs)} jobs, {drawn.slots} slots: {'; '.join(map(str, drawn.kinds))}"
            remark = "".join(f"; {name} did not keep rank" for name in lost_rank)
            say(f"seed {seed}: {times[_DEFAULT]:.2f} s = {against} ({what}){remark}")
    rows, shown = [], []
    for name, by_seed in ratios.items():
        if values := sorted(by_seed.values()):
            figures = (f"{one:.2f}" for one in (values[0], statistics.median(values), values[-1]))
            above = ", ".join(str(seed) for seed, ratio in by_seed.items() if ratio > _MOST_RATIO)
            rows.append((name, str(len(values)), *figures, above or "-"))
            wanted, worst = f"<= {_MOST_RATIO} x", f"{values[-1]:.2f} x"
            shown.append(Shown(f"drawn-{name}", f"the worst time against {name}", wanted, worst, not above))
    table = Table("drawn", ("time against", "workloads", "best", "median", "worst", f"seeds above {_MOST_RATIO}"), rows)
    say(table.markdown())
    medians = ", ".join(f"{row[3]} x the time of {row[0]}" for row in rows)
    return Report(
        f"drawn: a median of {medians} ({ground.where()})", {**ground.facts(), "ratios": ratios}, [table], shown=shown
    )


def _measure(ground: Ground, trees: dict[str, Path], drawn: Drawn, processes: int, name: str, _: int) -> Result:
    tree = trees.get(name, ROOT)
    settings = {"processes": processes, "concurrency": drawn.slots} | ({"pacing": "off"} if name == _OFF else {})
    with tempfile.TemporaryDirectory() as place, ground.database("drawn", schema=name not in trees) as url:
        if name in trees:
            migrate = [sys.executable, "-m", "supervisor", "migrate"]
            subprocess.run(migrate, cwd=tree, env={"SUPERVISOR_DATABASE_URL": url}, check=True, capture_output=True)
        shutil.copy(ROOT / "bench/tools/drawn_jobs.py", place)
        env = {"BENCH_NOTES": f"{place}/notes", "PYTHONPATH": f"{tree}:{place}"}
        with (
            BenchService(url, env, tree, handlers="drawn_jobs", **settings) as service,
            psycopg.connect(url, autocommit=True) as conn,
        ):
            until(conn, service, f"select count(*) = {processes} from supervisor.session", 60)
            with conn.transaction():
                conn.cursor().executemany(
                    "select supervisor.enqueue(%s, %s::jsonb, priority => %s)",
                    [(kind.name, json.dumps(payload), kind.priority) for kind, payload in drawn.jobs],
                )
            began = time.monotonic()
            until(conn, service, "select not exists (select from supervisor.job)", 300, 0.2)
        notes = [list(map(float, line.split())) for line in Path(env["BENCH_NOTES"]).read_text().splitlines()]
    if len(notes) != len(drawn.jobs):
        raise RuntimeError(f"{name} has run {len(notes)} jobs instead of {len(drawn.jobs)}")
    starts = [(pid, drawn.jobs[int(n)][0].priority, started) for n, pid, started, _ in notes]
    return Result(max(ended for *_, ended in notes) - began, _kept_rank(starts))


def _kept_rank(starts: list[tuple[float, int, float]]) -> bool:
    """Whether no worker has started a job clearly later than a less urgent one."""
    first = {(pid, priority): at for pid, priority, at in sorted(starts, reverse=True)}
    return not any(
        pid == other_pid and priority < other and at > other_at + _TOGETHER_S
        for pid, priority, at in starts
        for (other_pid, other), other_at in first.items()
    )

"""Workloads that nobody chose: the default settings against pacing turned off, and against earlier releases.

A seed draws one to three kinds, in threads or async, of 10 ms to 2 s, with any share of computing and 1 to 300 waits.
It also draws the slots, the priorities, and whether the kinds are mixed or follow each other. The clock runs from the
commit of all jobs to the end of the last one, on workers that have not seen these kinds before.

Every fifth seed instead draws jobs that call a service and then write, with more slots than the pool can serve.
`--writes` measures two fixed workloads of that sort.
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
from collections.abc import Sequence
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
_WRITES_EVERY: Final = 5
_POOL_SIZE: Final = 2  # the default
_FIXED_WRITES: Final = ((60, 0.1, 1.1), (500, 0.01, 1.2))  # slots, seconds of a write, the highest acceptable ratio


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


class WritingKind(NamedTuple):
    """Jobs that wait before and after a transaction. The times are means."""

    name: str
    before_s: float
    write_s: float
    after_s: float
    priority: int = 0

    def __str__(self) -> str:
        before, write, after = (f"{1000 * seconds:.0f} ms" for seconds in (self.before_s, self.write_s, self.after_s))
        return f"{self.name.partition('-')[0]} waits {before}, writes {write}, waits {after}"


class Drawn(NamedTuple):
    """The *slots* of each worker, and the kind and the payload of each job in the order of the enqueue."""

    slots: int
    kinds: Sequence[Kind | WritingKind]
    jobs: Sequence[tuple[Kind | WritingKind, dict[str, float]]]


class Result(NamedTuple):
    """The time for all jobs, and whether priorities held."""

    seconds: float
    kept_rank: bool


def draw(seed: int, seconds: float, workers: int) -> Drawn:
    """A workload that so many *workers* need at least *seconds* for."""
    rng = random.Random(seed)
    if seed % _WRITES_EVERY == 0:
        return _draw_writes(rng, seconds, workers)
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


def _draw_writes(rng: random.Random, seconds: float, workers: int) -> Drawn:
    slots, before_s = rng.choice([10, 25, 60, 100]), 0.2 * 5 ** rng.random()
    after_s = rng.choice([0.0, 0.0, before_s * rng.random()])
    write_s = rng.uniform(1, 4) * _POOL_SIZE * (before_s + after_s) / slots
    kind = WritingKind(rng.choice(["thread-write", "async-write"]), before_s, write_s, after_s)
    return _writes(rng, kind, slots, math.ceil(seconds * workers * _POOL_SIZE / write_s))


def _writes(rng: random.Random, kind: WritingKind, slots: int, count: int) -> Drawn:
    rest = {"write_s": kind.write_s, "after_s": kind.after_s}
    payloads = [{"n": n, "before_s": kind.before_s * rng.uniform(0.75, 1.25), **rest} for n in range(count)]
    return Drawn(slots, [kind], [(kind, payload) for payload in payloads])


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--seed", type=int, default=1, help="of the first workload (default: %(default)s)")
    parser.add_argument("--workloads", type=int, default=40, metavar="N", help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=4, help="the least time of each (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=1, metavar="N", help="rounds of each (default: %(default)s)")
    parser.add_argument(
        "--versus", default=_OFF, metavar="NAME,...", help="'off' for no pacing, and commits (default: %(default)s)"
    )
    parser.add_argument(
        "--writes", action="store_true", help="only calls of 2 s and a write, in one worker with 60 and 500 slots"
    )
    processes_option(parser)
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure all sides in turns, workload by workload."""
    if options.writes:
        return _run_fixed_writes(options, say)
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


def _run_fixed_writes(options: argparse.Namespace, say: Say) -> Report:
    rows, shown, ratios = [], [], {}
    with opened(options, say) as ground:
        for slots, write_s, most in _FIXED_WRITES:
            kind = WritingKind("async-write", 2.0, write_s, 0.0)
            drawn = _writes(random.Random(options.seed), kind, slots, 5 * slots)
            found = in_turns([_DEFAULT, _OFF], options.rounds, partial(_measure, ground, {}, drawn, 1))
            paced_s, off_s = (statistics.median(one.seconds for one in found[name]) for name in (_DEFAULT, _OFF))
            ratios[slots] = ratio = paced_s / off_s
            rows.append((str(slots), str(kind), f"{paced_s:.1f} s", f"{off_s:.1f} s", f"{ratio:.2f}"))
            what = f"calls followed by a write in {slots} slots, against no pacing"
            shown.append(Shown(f"drawn-writes-{slots}", what, f"<= {most} x", f"{ratio:.2f} x", ratio <= most))
    table = Table("drawn-writes", ("slots", "jobs", "default", "pacing off", "ratio"), rows)
    say(table.markdown())
    summary = f"drawn: calls and writes take up to {max(ratios.values()):.2f} x the time without pacing"
    return Report(f"{summary} ({ground.where()})", {**ground.facts(), "ratios": ratios}, [table], shown=shown)


def _measure(ground: Ground, trees: dict[str, Path], drawn: Drawn, processes: int, name: str, _: int) -> Result:
    tree = trees.get(name, ROOT)
    settings = {"processes": processes, "concurrency": drawn.slots} | ({"pacing": "off"} if name == _OFF else {})
    with tempfile.TemporaryDirectory() as place, ground.database("drawn", schema=name not in trees) as url:
        if name in trees:
            migrate = [sys.executable, "-m", "supervisor", "migrate"]
            subprocess.run(migrate, cwd=tree, env={"SUPERVISOR_DATABASE_URL": url}, check=True, capture_output=True)
        shutil.copy(ROOT / "bench/tools/drawn_jobs.py", place)
        notes_file = Path(place, "notes")
        notes_file.touch()
        env = {"BENCH_NOTES": str(notes_file), "PYTHONPATH": f"{tree}:{place}"}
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
            noted_by = time.monotonic() + 30  # a job that has written is done before its handler returns
            while len(notes_file.read_text().splitlines()) < len(drawn.jobs) and time.monotonic() < noted_by:
                time.sleep(0.1)
        notes = [list(map(float, line.split())) for line in notes_file.read_text().splitlines()]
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

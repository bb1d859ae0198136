"""Jobs of ten steps: how many steps a second, and how soon a job resumes after its worker is killed.

The first part empties a backlog of jobs whose steps do nothing, so what is left is the cost of storing them. Each
system is timed from the start of its first step to the start of its last.

In the second part each job has many steps of 100 ms, and half of the slots are free. One worker after the other is
killed with SIGKILL. The clock runs until each of its jobs has started its next step, in any process. A process of
another system is started again at once, as a process manager would do.

In the third part, one job at a time waits on an idle service, for a signal or until a given time. For a signal, the
clock starts when the signal's commit returns.
"""

import argparse
import os
import random
import signal
import time
from collections.abc import Callable
from typing import Final

import psycopg

from bench.latency import Ear
from bench.peers.crew import Crew, run_command
from bench.peers.env import Installed, PeerMissing, install
from bench.peers.registry import DURABLE, PEERS
from bench.peers.shell import LONG_STEPS, MARKS, STEPS
from bench.tools.emptying import NOTE
from bench.tools.ground import Ground, in_turns, opened, server_options, until
from bench.tools.jobs import SOCKET, steps, woken
from bench.tools.report import Chart, Report, Say, Shown, Table
from bench.tools.service import BenchService
from bench.tools.starts import watched_starts
from bench.tools.stats import Summary, percentile, readable
from supervisor import cancel_jobs
from supervisor import signal as send

HELP: Final = "steps a second of jobs with ten steps, and from SIGKILL of a worker to the next step of its jobs"
OWN: Final = "service"
AT_LEAST: Final = 3.0
AT_MOST_S: Final = 1.0
WOKEN_WITHIN_MS: Final = 50
_DEADLINE_S: Final = 300.0
_WARM_S: Final = 0.5
_RUNNING: Final = 10
Marks = dict[int, tuple[int, int]]


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--jobs", type=int, metavar="N", help="jobs per round (default: 2000, or 5000 if --full)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds per case (default: %(default)s)")
    parser.add_argument(
        "--kills", type=int, default=5, metavar="N", help="workers to kill in each system (default: %(default)s)"
    )
    parser.add_argument(
        "--waits",
        type=int,
        default=30,
        metavar="N",
        help="waits for a signal, and as many for a time (default: %(default)s)",
    )
    parser.add_argument(
        "--processes", type=int, default=4, metavar="N", help="workers per system (default: %(default)s)"
    )
    parser.add_argument("--concurrency", type=int, default=50, metavar="N", help="jobs at once (default: %(default)s)")
    parser.add_argument(
        "--against",
        default=",".join(DURABLE),
        metavar="NAME,...",
        help="peers to compare with, or none (default: %(default)s)",
    )
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure the service and its peers in turns, then kill."""
    jobs = options.jobs or (5000 if options.full else 2000)
    others = _others(options.against, say)
    settings = {"processes": options.processes, "concurrency": options.concurrency}
    with opened(options, say) as ground:

        def one(name: str, number: int) -> float:
            database = f"steps_{number}"
            rate = (
                _between_starts(ground, jobs, settings, database)
                if name == OWN
                else _peer(ground, others[name], jobs, settings, database)
            )
            say(f"round {number}: {name} {readable(rate)} steps/s")
            return rate

        rates = in_turns([OWN, *others], options.rounds, one)
        waits = {OWN: _kill_workers(ground, options.processes, options.kills)}
        for name, other in others.items():
            waits[name] = _kill_peer(ground, other, options.processes, options.kills)
        for name, took in waits.items():
            say(f"{name}: {len(took)} jobs resumed after {readable(percentile(took, 50))} s")
        woke = _wake(ground, options.waits)
        return _report(ground, rates, waits, woke, others, {**settings, "jobs": jobs, "kills": options.kills}, say)


def _others(names: str, say: Say) -> dict[str, Installed]:
    wanted = [] if names == "none" else list(DURABLE) if names == "all" else names.split(",")
    if unknown := [name for name in wanted if name not in DURABLE]:
        raise SystemExit(f"unknown: {', '.join(unknown)}; there are {', '.join(DURABLE)}")
    found = {}
    for name in wanted:
        try:
            found[name] = install(PEERS[name], say)
        except PeerMissing as missing:
            say(f"left out: {missing}")
    return found


# ---- steps a second


def _between_starts(ground: Ground, jobs: int, settings: dict[str, int], database: str) -> float:
    with watched_starts() as starts:
        _service(ground, jobs, settings, database, starts.env)
        return jobs * STEPS / starts.seconds()


def _service(
    ground: Ground, jobs: int, settings: dict[str, int], database: str, env: dict[str, str] | None = None
) -> float:
    """Steps a second from the commit to the empty queue, as versus.py needs them."""
    with (
        ground.database(database) as url,
        psycopg.connect(url, autocommit=True) as watch,
        psycopg.connect(url) as conn,
        BenchService(url, env, **settings) as service,
    ):
        until(watch, service, "select exists (select from supervisor.waiting)", 30)
        steps.enqueue_many(conn, [{"n": n, "note": NOTE} for n in range(jobs)])
        began = time.monotonic()
        conn.commit()
        until(watch, service, "select not exists (select from supervisor.job)", _DEADLINE_S, 0.01)
        took = time.monotonic() - began
        stored = watch.execute("select sum(json_array_length(steps)) from supervisor.history").fetchone()
        if stored is None or stored[0] != jobs * STEPS:
            raise RuntimeError(f"{jobs} jobs have {stored} steps in the history, not {STEPS} each")
    return jobs * STEPS / took


def _peer(ground: Ground, peer: Installed, jobs: int, settings: dict[str, int], database: str) -> float:
    with ground.database(database, schema=False) as url:
        run_command(peer, "setup", url)
        run_command(peer, "fill", url, jobs)
        with Crew(peer, url, **settings, mode="drain") as crew:
            crew.go()
            return jobs * STEPS / crew.drained(jobs * STEPS, _DEADLINE_S)


# ---- after a kill


class _Steps(Ear):
    """Hears which step of which job has started, when, and in which process."""

    def __init__(self) -> None:
        super().__init__()
        self._marks: Marks = {}

    def marks(self) -> Marks:
        return dict(self._marks)

    def _read(self) -> None:
        while word := self._socket.recv(64):
            mark, at, pid = map(int, word.split())
            self._marks[mark] = (at, pid)


def _kill_workers(ground: Ground, processes: int, kills: int) -> list[float]:
    with (
        ground.database("kills") as url,
        psycopg.connect(url, autocommit=True) as conn,
        _Steps() as heard,
        BenchService(
            url, {SOCKET: str(heard.path)}, processes=processes, concurrency=_RUNNING, restart_budget=10_000
        ) as service,
    ):
        steps.enqueue_many(conn, [{"n": n, "note": NOTE} for n in range(_long_jobs(processes))])

        def kill(pid: int) -> int:
            killed = time.monotonic_ns()
            os.kill(pid, signal.SIGKILL)
            return killed

        found = [took for _ in range(kills) for took in _next_steps(heard.marks, kill, service.check)]
        cancel_jobs(conn, kind=steps.kind)
        until(conn, service, "select not exists (select from supervisor.job)", _DEADLINE_S)
        return found


def _kill_peer(ground: Ground, peer: Installed, processes: int, kills: int) -> list[float]:
    with ground.database("kills", schema=False) as url:
        run_command(peer, "setup", url)
        run_command(peer, "fill", url, _long_jobs(processes))
        with Crew(peer, url, processes=processes, concurrency=_RUNNING, mode="latency") as crew:
            crew.go()
            return [took for _ in range(kills) for took in _next_steps(crew.marks, crew.replace, lambda: None)]


def _long_jobs(processes: int) -> int:
    """The number of jobs that fills half of the slots, so that those of a killed process find free ones."""
    return processes * _RUNNING // 2


def _next_steps(marks: Callable[[], Marks], kill: Callable[[int], int], check: Callable[[], None]) -> list[float]:
    """Kill a process while it runs jobs. Return the seconds until each of them has started its next step."""
    deadline = time.monotonic() + _DEADLINE_S
    while not (busy := _running(marks())):
        check()
        if time.monotonic() > deadline:
            raise RuntimeError(f"no job runs after {_DEADLINE_S:g} s")
        time.sleep(0.01)
    time.sleep(_WARM_S + random.random())
    busy = _running(marks()) or busy
    victim = random.choice(sorted(busy))
    killed = kill(victim)
    time.sleep(0.05)  # let its last reports arrive
    jobs = _running({mark: seen for mark, seen in marks().items() if seen[0] <= killed}, killed).get(victim, set())
    while True:
        again: dict[int, int] = {}
        for mark, (at, _) in marks().items():
            if at > killed and mark // MARKS in jobs:
                again[mark // MARKS] = min(at, again.get(mark // MARKS, at))
        if len(again) == len(jobs):
            return [(at - killed) / 1e9 for at in again.values()]
        check()
        if time.monotonic() > deadline:
            raise RuntimeError(f"{len(jobs) - len(again)} jobs of a killed process have not resumed")
        time.sleep(0.01)


def _running(marks: Marks, now: int | None = None) -> dict[int, set[int]]:
    """The jobs in the middle of their steps, by process."""
    now = now or time.monotonic_ns()
    last: dict[int, tuple[int, int, int]] = {}
    for mark, (at, by) in marks.items():
        last[mark // MARKS] = max(last.get(mark // MARKS, (0, 0, 0)), (at, mark % MARKS, by))
    found: dict[int, set[int]] = {}
    for job, (at, number, by) in last.items():
        if number < LONG_STEPS - 2 and now - at < 1_000_000_000:
            found.setdefault(by, set()).add(job)
    return found


# ---- after a wait


def _wake(ground: Ground, count: int) -> dict[str, list[float]]:
    """Milliseconds from a signal, and from the end of a sleep, to the next line of the handler."""
    with (
        ground.database("waits") as url,
        psycopg.connect(url, autocommit=True) as conn,
        _Steps() as heard,
        BenchService(url, {SOCKET: str(heard.path)}) as service,
    ):

        def resumed_at(n: int) -> float:
            deadline = time.monotonic() + _DEADLINE_S
            while n * MARKS not in heard.marks():
                service.check()
                if time.monotonic() > deadline:
                    raise RuntimeError(f"job {n} has not resumed")
                time.sleep(0.001)
            return heard.marks()[n * MARKS][0] / 1e9

        found: dict[str, list[float]] = {"signal": [], "time": []}
        asleep = "select exists (select from supervisor.job where lease is null and run_at > now() + interval '1 hour')"
        for n in range(count):
            woken.enqueue(conn, n, None)
            until(conn, service, asleep, _DEADLINE_S, 0.01)
            time.sleep(random.uniform(0.1, 0.3))
            send(conn, f"bench:{n}")
            sent = time.monotonic()
            found["signal"].append((resumed_at(n) - sent) * 1000)
        for n in range(count, 2 * count):
            due_in = random.uniform(0.3, 0.6)
            due = time.monotonic() + due_in
            woken.enqueue(conn, n, time.time() + due_in)
            found["time"].append((resumed_at(n) - due) * 1000)
        return found


def _report(
    ground: Ground, rates: dict[str, list[float]], waits: dict[str, list[float]], woke: dict[str, list[float]],
    others: dict[str, Installed], settings: dict[str, int], say: Say,
) -> Report:  # fmt: skip
    rate = {name: Summary.of(found) for name, found in rates.items()}
    ratios = {
        name: Summary.of([ours / theirs for ours, theirs in zip(rates[OWN], rates[name], strict=True)])
        for name in others
    }
    wait = {name: {"p50": percentile(took, 50), "p99": percentile(took, 99)} for name, took in waits.items()}
    table = Table(
        "steps",
        ("", "steps/s", "spread", "service / row", "next step after SIGKILL", "p99"),
        [
            (
                f"{name} {others[name].version}" if name in others else name,
                readable(rate[name].median),
                f"{readable(rate[name].low)}-{readable(rate[name].high)}",
                f"{ratios[name].median:.2f} x" if name in ratios else "-",
                f"{wait[name]['p50']:.2f} s",
                f"{wait[name]['p99']:.2f} s",
            )
            for name in rates
        ],
    )
    later = Table(
        "waits",
        ("a job resumes after", "p50 ms", "p99 ms"),
        [(f"a {what}", f"{percentile(took, 50):.1f}", f"{percentile(took, 99):.1f}") for what, took in woke.items()],
    )
    slowest = max(percentile(took, 50) for took in woke.values())
    say(f"{table.markdown()}\n\n{later.markdown()}")
    against = "".join(f", {found.median:.1f} x {name}" for name, found in ratios.items())
    line = (
        f"steps: {readable(rate[OWN].median)} steps/s{against}. After SIGKILL of a worker, its jobs begin their next "
        f"step in {wait[OWN]['p50']:.2f} s (p99 {wait[OWN]['p99']:.2f} s) ({settings['processes']} processes, jobs of "
        f"{STEPS} steps; {ground.where()})"
    )
    return Report(
        line,
        {
            **ground.facts(),
            "settings": settings,
            "steps_per_s": {name: one.as_dict() for name, one in rate.items()},
            "ratios": {name: one.as_dict() for name, one in ratios.items()},
            "next_step_s": wait,
            "woken_ms": {what: Summary.of(took).as_dict() for what, took in woke.items()},
            "versions": {name: one.version for name, one in others.items()},
        },
        [table, later],
        Chart(
            "steps per second", "steps/s", "bars", {name: [one.median] for name, one in rate.items()},
            spread={name: (one.low, one.high) for name, one in rate.items()},
        ),
        [
            *(
                Shown(
                    f"steps-{name}", "steps per second", f">= {AT_LEAST:g} x {name}",
                    f"{found.median:.2f} x ({found.low:.2f}-{found.high:.2f})", found.median >= AT_LEAST,
                )
                for name, found in ratios.items()
            ),
            Shown(
                "steps-kill", "from SIGKILL of a worker to the next step of its jobs: p99", f"< {AT_MOST_S:g} s",
                f"{wait[OWN]['p99']:.2f} s", wait[OWN]["p99"] < AT_MOST_S,
            ),
            Shown(
                "steps-wake", "from a signal or the end of a sleep to the next line of the job: median",
                f"<= {WOKEN_WITHIN_MS} ms", f"{slowest:.1f} ms", slowest <= WOKEN_WITHIN_MS,
            ),
        ],
    )  # fmt: skip

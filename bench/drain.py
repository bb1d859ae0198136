"""How fast a backlog of no-op jobs empties, and what a job costs in processor time and WAL.

A round of the service starts `supervisor run` on a fresh database and waits until it is idle. After a checkpoint,
enqueue_many adds all jobs with one COPY. A peer (another job queue) runs as many jobs on the same server with its own
workers. On both sides, the clock runs from the start of the first handler to the start of the last. The bare loop has
no handlers, and is timed from its first claim to its last delete.

Plain SQL (pgbench.py) is the upper limit for any queue that needs two commits per batch of 50. Processor time and WAL
exclude adding the jobs. Only `wal_whole` includes it.
"""

import argparse
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Any, Final

import psycopg

from bench.peers.crew import Crew, run_command
from bench.peers.env import Installed, PeerMissing, install
from bench.peers.registry import KEEPERS, OTHERS, PEERS
from bench.tools import pgbench
from bench.tools.ground import Ground, in_turns, opened, processes_option, row, server_options, until, until_empty
from bench.tools.jobs import noop
from bench.tools.report import Chart, Comparison, Report, Say, Shown, Table
from bench.tools.server import BenchServer
from bench.tools.service import BenchService
from bench.tools.starts import watched_starts
from bench.tools.stats import Summary, readable
from bench.tools.workload import NOTHING
from supervisor.settings import PREFETCH_SHORT

HELP: Final = "how fast workers empty a backlog of no-op jobs, and what a job costs"
NOTE: Final = NOTHING.note
ROUND_DEADLINE_S: Final = 120.0
PEER_DEADLINE_S: Final = 60.0
BARE: Final = "service"
KEEPING: Final = "service, history"
PLAIN: Final = "plain SQL"
TITLES: Final = {KEEPING: "Backlog of empty jobs", BARE: "Backlog of empty jobs, without history"}
# Slow peers get fewer jobs, so that their rounds end in time. The figures are rates and stay comparable.
_SLOW: Final = {"procrastinate": 2_000}


@dataclass(frozen=True, slots=True)
class Round:
    """One round.

    Attributes:
        cpu_us: Processor time per job in microseconds, by type of process.
        wal_bytes: Written per job while the queue was emptied.
        wal_whole: The same, including adding the jobs.
    """

    jobs: int
    seconds: float
    cpu_us: dict[str, float]
    wal_bytes: float
    wal_whole: float

    @property
    def rate(self) -> float:
        """Jobs a second."""
        return self.jobs / self.seconds


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--jobs", type=int, metavar="N", help="jobs per round (default: 50000, or 100000 if --full)")
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="rounds per case (default: %(default)s)")
    processes_option(parser)
    parser.add_argument(
        "--concurrency", type=int, default=10, metavar="N", help="jobs a worker runs at once (default: %(default)s)"
    )
    parser.add_argument("--prefetch", type=int, metavar="N", help="jobs claimed ahead (default: the service's)")
    parser.add_argument(
        "--history",
        choices=("on", "off", "both"),
        default="both",
        help="whether the service keeps history (default: %(default)s)",
    )
    against(parser)
    server_options(parser)


def at_once(settings: Mapping[str, int]) -> int:
    """The most jobs that one claim takes with these settings."""
    return settings["concurrency"] + settings.get("prefetch", PREFETCH_SHORT)


def against(parser: argparse.ArgumentParser, known: Sequence[str] = OTHERS) -> None:
    """The option that names some of the *known* peers."""
    parser.set_defaults(known_peers=known)
    parser.add_argument(
        "--against", default="", metavar="PEER,...", help=f"peers to run beside it: {', '.join(known)}; or all"
    )


def peers(options: argparse.Namespace, say: Say) -> dict[str, Installed]:
    """Install the bare loop and the requested peers. Report and skip a peer that cannot be installed."""
    known = options.known_peers
    names = known if options.against == "all" else tuple(filter(None, options.against.split(",")))
    if unknown := [name for name in names if name not in known]:
        raise SystemExit(f"unknown peers: {', '.join(unknown)}; there are {', '.join(known)}")
    found = {}
    for name in ("bare", *names):
        try:
            found[name] = install(PEERS[name], say)
        except PeerMissing as missing:
            if name == "bare":
                raise SystemExit(str(missing)) from None
            say(f"left out: {missing}")
    return found


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure the service and its peers in turns."""
    settings = {"processes": options.processes, "concurrency": options.concurrency}
    if options.prefetch is not None:
        settings["prefetch"] = options.prefetch
    jobs = options.jobs or (100_000 if options.full else 50_000)
    kept = {"on": [KEEPING], "off": [BARE], "both": [BARE, KEEPING]}[options.history]
    others = peers(options, say)
    with opened(options, say) as ground:
        measure = {
            **{name: partial(_between_starts, ground, jobs, settings, name == KEEPING) for name in kept},
            **{name: partial(peer_round, ground, jobs, other) for name, other in others.items()},
            PLAIN: partial(_plain, ground, jobs),
        }

        def one(name: str, number: int) -> Round:
            found = tried(name, partial(measure[name], f"drain_{number}"), again=name in others, say=say)
            say(f"round {number}: {name} {readable(found.rate)} jobs/s ({found.seconds:.2f} s)")
            return found

        rounds = in_turns(list(measure), options.rounds, one)
        return _report(ground, rounds, {**settings, "jobs": jobs}, others, say)


def tried(name: str, measure: Callable[[], Round], *, again: bool, say: Say) -> Round:
    """Measure a round. If *again*, retry once on failure, because a peer sometimes hangs in a busy loop."""
    try:
        return measure()
    except RuntimeError as error:
        if not again:
            raise
        say(f"{name} once more: {error}")
        return measure()


def _between_starts(ground: Ground, jobs: int, settings: dict[str, int], history: bool, database: str) -> Round:
    with watched_starts() as starts:
        return replace(service_round(ground, jobs, settings, history, database, starts.env), seconds=starts.seconds())


def service_round(
    ground: Ground, jobs: int, settings: dict[str, int], history: bool, database: str, env: dict[str, str] | None = None
) -> Round:
    """The service empties one backlog. It is timed from the commit to the empty queue, as versus.py needs it."""
    with (
        ground.database(database) as url,
        psycopg.connect(url, autocommit=True) as watch,
        psycopg.connect(url) as conn,
        BenchService(url, env, **settings, **({} if history else {"keep_history_days": 0})) as service,
    ):
        # An enqueue wakes the service only after it has registered in supervisor.waiting.
        until(watch, service, "select exists (select from supervisor.waiting)", 30)
        # A checkpoint after the enqueue would cause a full-page write for each page of the queue.
        watch.execute("checkpoint")
        start = _wal(watch)
        noop.enqueue_many(conn, [{"n": n, "note": NOTE} for n in range(jobs)])
        last = row(conn, "select max(id) from supervisor.job")[0]
        before, written = cpu_by_process(ground.server, service), _wal(watch)
        began = time.monotonic()
        conn.commit()
        until_empty(watch, service, last, ROUND_DEADLINE_S)
        seconds = time.monotonic() - began
        after, ended = cpu_by_process(ground.server, service), _wal(watch)
        if history and (count := row(watch, "select count(distinct id) from supervisor.history")[0]) != jobs:
            raise RuntimeError(f"{jobs} jobs were enqueued and {count} are in the history: nothing was measured")
    return Round(jobs, seconds, spent_per_job(before, after, jobs), (ended - written) / jobs, (ended - start) / jobs)


def peer_round(ground: Ground, jobs: int, peer: Installed, database: str) -> Round:
    """A peer empties one backlog."""
    jobs = min(jobs, _SLOW.get(peer.peer.name, jobs))
    with ground.database(database, schema=False) as url, psycopg.connect(url, autocommit=True) as watch:
        run_command(peer, "setup", url)
        watch.execute("checkpoint")
        start = _wal(watch)
        calls, most = -(-jobs // peer.peer.bulk), min(jobs, peer.peer.bulk)
        run_command(peer, "fill", url, most, calls)
        jobs = most * calls
        watch.execute("analyze")
        with Crew(
            peer, url, processes=peer.peer.processes, concurrency=peer.peer.concurrency, mode="drain"
        ) as crew:  # fmt: skip
            before = {"workers": crew.cpu_s(), "server": ground.server.cpu_s()}
            written = _wal(watch)
            crew.go()
            seconds = crew.drained(jobs, PEER_DEADLINE_S)
            until(watch, None, peer.peer.left.replace("count(*)", "count(*) = 0"), 30, 0.05)
            after = {"workers": crew.cpu_s(), "server": ground.server.cpu_s()}
            ended = _wal(watch)
    return Round(jobs, seconds, spent_per_job(before, after, jobs), (ended - written) / jobs, (ended - start) / jobs)


def _plain(ground: Ground, jobs: int, database: str) -> Round:
    with ground.database(database, schema=False) as url, psycopg.connect(url, autocommit=True) as watch:
        watch.execute("checkpoint")
        start = _wal(watch)
        pgbench.fill(url, noop.kind, noop.encode(n=0, note=NOTE), jobs)
        before, written = {"server": ground.server.cpu_s()}, _wal(watch)
        drained = pgbench.drain(ground.server, database, jobs)
        after, ended = {"server": ground.server.cpu_s()}, _wal(watch)
    spent = spent_per_job(before, after, drained.jobs)
    return Round(drained.jobs, drained.seconds, spent, (ended - written) / drained.jobs, (ended - start) / drained.jobs)


def cpu_by_process(server: BenchServer, service: BenchService) -> dict[str, float]:
    """Seconds of processor time so far: of the workers, the parent and the server."""
    return {**service.cpu_s(), "server": server.cpu_s()}


def spent_per_job(before: dict[str, float], after: dict[str, float], jobs: int) -> dict[str, float]:
    """Microseconds per job between two readings of processor times."""
    return {who: round((after[who] - before[who]) / jobs * 1e6, 1) for who in after}


def _wal(conn: psycopg.Connection[Any]) -> int:
    return int(row(conn, "select pg_current_wal_insert_lsn() - '0/0'::pg_lsn")[0])


def _report(
    ground: Ground, rounds: dict[str, list[Round]], settings: dict[str, int],
    others: dict[str, Installed], say: Say,
) -> Report:  # fmt: skip
    rates = {name: Summary.of([one.rate for one in found]) for name, found in rounds.items()}
    cpu = {
        name: {who: Summary.of([one.cpu_us[who] for one in found]).median for who in found[0].cpu_us}
        for name, found in rounds.items()
    }
    wal = {name: Summary.of([one.wal_bytes for one in found]).median for name, found in rounds.items()}
    whole = {name: Summary.of([one.wal_whole for one in found]).median for name, found in rounds.items()}
    ours: list[str] = [name for name in (BARE, KEEPING) if name in rounds]
    ratios = {
        name: {other: ratio(rounds[name], rounds[other]) for other in rounds if other not in ours} for name in ours
    }
    table = Table(
        "drain",
        (
            "",
            "jobs/s",
            "spread",
            "worker CPU us",
            "server CPU us",
            "WAL B",
            "WAL B with enqueue",
            *(f"{name} / row" for name in ours),
        ),
        [
            (
                f"{name} {others[name].version}" if name in others and name != "bare" else name,
                readable(rates[name].median),
                f"{readable(rates[name].low)}-{readable(rates[name].high)}",
                readable(cpu[name]["workers"]) if "workers" in cpu[name] else "-",
                readable(cpu[name]["server"]),
                f"{wal[name]:,.0f}",
                f"{whole[name]:,.0f}",
                *(f"{ratios[one][name].median:.2f} x" if name in ratios[one] else "-" for one in ours),
            )
            for name in rounds
        ],
    )
    say(table.markdown())
    for name in ours:
        say(f"{name}: the parent {readable(cpu[name]['parent'])} us per job")
    first = ours[-1]
    line = (
        f"drain: {readable(rates[first].median)} jobs/s ({readable(rates[first].low)}-{readable(rates[first].high)} in "
        f"{rates[first].rounds} rounds), {ratios[first]['bare'].median:.2f} x the rate of a bare asyncpg loop and "
        f"{ratios[first][PLAIN].median:.2f} x that of plain SQL in pgbench ({settings['processes']} workers, no-op "
        f"jobs, history {'on' if first == KEEPING else 'off'}, up to {at_once(settings)} jobs a claim; "
        f"{ground.where()})"
    )
    chart = Chart(
        "drain", "jobs/s", "bars",
        {name: [one.median] for name, one in rates.items()},
        spread={name: (one.low, one.high) for name, one in rates.items()},
    )  # fmt: skip
    figures = {
        **ground.facts(),
        "settings": settings,
        "jobs_per_s": {name: one.as_dict() for name, one in rates.items()},
        "cpu_us_per_job": cpu,
        "wal_bytes_per_job": {name: round(value) for name, value in wal.items()},
        "wal_bytes_per_job_with_adding": {name: round(value) for name, value in whole.items()},
        "ratios": {name: {other: one.as_dict() for other, one in found.items()} for name, found in ratios.items()},
        "versions": {name: one.version for name, one in others.items()},
        "rounds": {name: [asdict(one) for one in found] for name, found in rounds.items()},
    }
    queues = {name: [one.rate for one in rounds[name]] for name in others if name != "bare"}
    dropping = {name: found for name, found in queues.items() if name not in KEEPERS}
    comparisons = [
        Comparison.of_rates(TITLES[name], [one.rate for one in rounds[name]], rivals, equal_to)
        for name, rivals, equal_to in ((BARE, dropping, dropping), (KEEPING, queues, KEEPERS))
        if rivals and name in rounds
    ]
    return Report(line, figures, [table], chart, _shown(ratios, cpu, wal), comparisons=comparisons)


def ratio(ours: Sequence[Round], theirs: Sequence[Round]) -> Summary:
    """Summarise the ratios of the single rounds. Within a round, both sides ran seconds apart."""
    return Summary.of([one.rate / other.rate for one, other in zip(ours, theirs, strict=True)])


def _shown(
    ratios: dict[str, dict[str, Summary]], cpu: dict[str, dict[str, float]], wal: dict[str, float]
) -> list[Shown]:
    shown = []
    wanted = {
        BARE: {"graphile-worker": 1.2, "bare": 0.85},
        KEEPING: {"graphile-worker": 1.2, "pg-boss": 1.3, "pgqueuer": 1.5, "procrastinate": 35.0},
    }
    for name, least in wanted.items():
        figure = "drain with history kept" if name == KEEPING else "drain without history"
        for other, factor in least.items():
            found = ratios.get(name, {}).get(other)
            if found is not None:
                baseline = "the bare asyncpg loop" if other == "bare" else other
                shown.append(Shown.at_least(f"drain-{other}", figure, factor, baseline, found))
    if BARE in cpu:
        for who, most in (("workers", 15), ("server", 20)):
            spent = cpu[BARE][who]
            figure = f"CPU per no-op job, {who} (no history)"
            shown.append(Shown(f"cpu-{who}", figure, f"<= {most} us", f"{readable(spent)} us", spent <= most))
    for name, most in ((BARE, 350), (KEEPING, 800)):
        if name in wal:
            figure = f"WAL per job{' with history' if name == KEEPING else ''}"
            key = "wal-history" if name == KEEPING else "wal"
            shown.append(Shown(key, figure, f"<= {most} B", f"{wal[name]:.0f} B", wal[name] <= most))
    return shown

"""What the things cost that jobs really use: a transaction, a step, an exception, a key, a log line.

    python -m bench options --rows transaction,step --jobs 1000 --rounds 1     these rows and their baselines
    python -m bench options --delay-ms 0,1                                     also with a database that is 1 ms away

A round starts one service on a fresh database, and the rows take turns on it (tools/stage.py).

Round trips are counted by a proxy (tools/distance.py). Without a delay, the timed rounds do not go through it, and one
more round with fewer jobs does.
"""

import argparse
from collections.abc import Sequence
from dataclasses import asdict
from typing import Final

from bench.tools.distance import Distance, delay_option
from bench.tools.ground import Ground, opened, processes_option, server_options
from bench.tools.option_rows import ROWS
from bench.tools.report import Report, Say, Shown, Table
from bench.tools.stage import Measured, staged
from bench.tools.stats import Summary, readable

HELP: Final = "jobs with a transaction, a step, an exception, a key or a log line, beside empty jobs"
_COUNTED_PART: Final = 4
_EMPTY_TIMES: Final = 5  # with --jobs: a few thousand empty jobs are over before all workers are awake
_HEADLINES: Final = {
    "empty": "empty jobs",
    "transaction": "jobs with an insert in `job.transaction()`",
    "order": "ordered jobs of 1,000 keys",
    "order-one": "ordered jobs of one key",
}

Rounds = dict[str, list[Measured]]


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--rows", default="", metavar="ROW,...", help=f"of {', '.join(ROWS)} (default: all)")
    parser.add_argument(
        "--jobs", type=int, metavar="N",
        help=f"jobs per round, {_EMPTY_TIMES} x as many empty ones (default: each row's own number)",
    )  # fmt: skip
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds per row (default: %(default)s)")
    processes_option(parser)
    delay_option(parser)
    parser.add_argument("--no-trips", action="store_true", help="leave out the round that only counts round trips")
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure the rows in turns."""
    sizes = _sizes(options)
    with opened(options, say) as ground:
        return _report(
            ground, {delay: _rounds(ground, delay, sizes, options, say) for delay in options.delay_ms}, options, say
        )


def _rounds(ground: Ground, delay_ms: float, sizes: dict[str, int], options: argparse.Namespace, say: Say) -> Rounds:
    rounds: Rounds = {name: [] for name in sizes}
    with Distance(ground.server.port, delay_ms) as proxy:
        for number in range(1, options.rounds + 1):
            with staged(ground, proxy if delay_ms else None, options.processes) as stage:
                for name in sizes if number % 2 else reversed(sizes):
                    slower = ROWS[name].waits and delay_ms and not options.jobs
                    rounds[name].append(found := stage.measure(ROWS[name], sizes[name] // (3 if slower else 1)))
                    say(f"round {number}: {name} {readable(found.rate)} jobs/s")
        if not delay_ms and not options.no_trips:
            with staged(ground, proxy, options.processes) as stage:
                for name, jobs in sizes.items():
                    trips = stage.measure(ROWS[name], jobs if ROWS[name].bulk else -(-jobs // _COUNTED_PART)).trips
                    for found in rounds[name]:
                        found.trips = trips
    return rounds


def _sizes(options: argparse.Namespace) -> dict[str, int]:
    """The jobs of each chosen row, and of the rows that these are compared with."""
    chosen = set(filter(None, options.rows.split(","))) or set(ROWS)
    if unknown := chosen - ROWS.keys():
        raise SystemExit(f"unknown rows: {', '.join(sorted(unknown))}; there are {', '.join(ROWS)}")
    chosen |= {ROWS[name].base for name in chosen}
    return {
        name: options.jobs * (_EMPTY_TIMES if name == "empty" else 1) if options.jobs else one.size
        for name, one in ROWS.items()
        if name in chosen
    }


def _median(rounds: Sequence[Measured], figure: str) -> float:
    return Summary.of([getattr(one, figure) for one in rounds]).median


def _shares(rounds: Rounds) -> dict[str, Summary]:
    return {
        name: Summary.of([one.rate / other.rate for one, other in zip(found, rounds[base], strict=True)])
        for name, found in rounds.items()
        if (base := ROWS[name].base)
    }


def _table(delay_ms: float, rounds: Rounds) -> Table:
    shares, rows = _shares(rounds), []
    for name, found in rounds.items():
        rate, trips = Summary.of([one.rate for one in found]), _median(found, "trips")
        rows.append((
            ROWS[name].title, readable(rate.median), f"{readable(rate.low)}-{readable(rate.high)}",
            f"{shares[name].median:.2f} x {str(ROWS[name].base).rpartition('-')[2]}" if name in shares else "-",
            readable(_median(found, "service_us")), readable(_median(found, "server_us")),
            f"{trips:.2g}" if trips else "-",
        ))  # fmt: skip
    first = f"{delay_ms:g} ms away: a job with" if delay_ms else "a job with"
    return Table("options", (first, "jobs/s", "spread", "share", "service us", "server us", "round trips"), rows)


def _report(ground: Ground, runs: dict[float, Rounds], options: argparse.Namespace, say: Say) -> Report:
    tables = [_table(*run) for run in runs.items()]
    for table in tables:
        say(table.markdown())
    delay_ms, rounds = next(iter(runs.items()))
    shown = [
        Shown.at_least(f"options-{name}", ROWS[name].title, least, str(ROWS[name].base), share)
        for name, share in _shares(runs.get(0, {})).items()
        if (least := ROWS[name].least)
    ]
    named = {name: words for name, words in _HEADLINES.items() if name in rounds} or {name: name for name in rounds}
    rates = [f"{readable(_median(rounds[name], 'rate'))} {words}" for name, words in named.items()]
    away = f", the database {delay_ms:g} ms away" if delay_ms else ""
    figures = {
        **ground.facts(),
        "settings": {"jobs": _sizes(options), "processes": options.processes},
        "by_delay_ms": {
            f"{delay:g}": {
                "shares": {name: one.as_dict() for name, one in _shares(found).items()},
                "rounds": {name: [asdict(one) for one in each] for name, each in found.items()},
            }
            for delay, found in runs.items()
        },
    }
    line = f"options: {', '.join(rates)} a second ({options.processes} workers{away}; {ground.where()})"
    return Report(line, figures, tables, None, shown)

"""What each kind of job costs a worker, in counts that hardly depend on the machine. tests/costs keeps their budgets.

To find out where a budget went, run `python -m bench costs --only step --by-function` before and after a change. With
`--cpu`, the bench measures processor time instead, which should fall when a count does.
"""

import argparse
from collections.abc import Sequence
from typing import Final

import psycopg

from bench.tools import machine
from bench.tools.counting import BACKLOGS, CountedWorker, Producer, counting, framework_of, one_worker
from bench.tools.ground import Ground, in_turns, opened, server_options
from bench.tools.report import Report, Say, Table
from bench.tools.stats import Summary, readable

HELP: Final = "function calls, SQL statements and round trips per job"
_WAYS: Final = {"backlog": "in a backlog", "alone": "alone"}
_CPU_ROUNDS: Final = 3
_CPU_BACKLOG_FACTOR: Final = 3  # jobs are several times faster while nothing counts their calls
_RARE: Final = 0.1  # calls per job

Figures = dict[str, dict[str, float]]


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--only", default=",".join(BACKLOGS), metavar="KIND,...", help="default: %(default)s")
    parser.add_argument("--way", choices=_WAYS, help="only jobs in a backlog, or only single jobs on an idle worker")
    parser.add_argument("--jobs", type=int, metavar="N", help="jobs in a backlog (default: depends on the kind)")
    parser.add_argument("--by-function", action="store_true", help="also print the calls of each function")
    parser.add_argument("--cpu", action="store_true", help="measure the processor time of jobs in a backlog instead")
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure each kind of job."""
    kinds = options.only.split(",")
    if unknown := [kind for kind in kinds if kind not in BACKLOGS]:
        raise SystemExit(f"unknown kinds: {', '.join(unknown)}; there are {', '.join(BACKLOGS)}")
    with opened(options, say) as ground:
        figures: Figures = {}
        for framework in dict.fromkeys(map(framework_of, kinds)):
            its_kinds = [kind for kind in kinds if framework_of(kind) == framework]
            with ground.database("costs") as url:
                if options.cpu:
                    figures |= _processor_time(ground, url, its_kinds, options.jobs)
                else:
                    with counting(url, ground.server.port, framework) as worker:
                        figures |= _counts(worker, its_kinds, options, say)
        columns = list(next(iter(figures.values())))
        rows = [(name, *map(readable, found.values())) for name, found in figures.items()]
        table = Table("costs", ("per job", *columns), rows)
        say(table.markdown())
        line = f"costs: {', '.join(columns)} per job of one worker with default settings ({ground.where()})"
        return Report(line, {**ground.facts(), "rows": figures}, [table])


def _counts(worker: CountedWorker, kinds: Sequence[str], options: argparse.Namespace, say: Say) -> Figures:
    figures = {}
    for way in [options.way] if options.way else _WAYS:
        for kind in kinds:
            cost = worker.alone(kind) if way == "alone" else worker.in_backlog(kind, options.jobs)
            name = f"{kind}, {_WAYS[way]}"
            figures[name] = {"function calls": cost.calls, "statements": cost.statements, "round trips": cost.trips}
            if options.by_function:
                calls = sorted(worker.by_function.items())
                say("\n".join([f"\n{name}", *(f"{times:7.2f}  {called}" for called, times in calls if times >= _RARE)]))
    return figures


def _processor_time(ground: Ground, url: str, kinds: Sequence[str], size: int | None) -> Figures:
    with (
        psycopg.connect(url, autocommit=True) as conn,
        one_worker(url, framework_of(kinds[0])) as service,
    ):
        producer = Producer(conn, service)

        def spent_s() -> dict[str, float]:
            # The producer's own connection is left out, because it enqueues and polls.
            own = machine.cpu_s(conn.info.backend_pid)
            return service.cpu_s() | {"server": ground.server.cpu_s() - own}

        def one(kind: str, _: int) -> dict[str, float]:
            jobs = size or BACKLOGS[kind] * _CPU_BACKLOG_FACTOR
            before = spent_s()
            producer.run(kind, jobs)
            return {f"us {who}": (now - before[who]) / jobs * 1e6 for who, now in spent_s().items()}

        for kind in kinds:
            producer.run(kind, BACKLOGS[kind] // 4)
        return {
            f"{kind}, {_WAYS['backlog']}": {who: Summary.of([one[who] for one in rounds]).median for who in rounds[0]}
            for kind, rounds in in_turns(kinds, _CPU_ROUNDS, one).items()
        }

"""A fan-out whose answers arrive one by one, beside DBOS: each item has a step, a wait for its answer, and a step.

The sender sets the pace, so the figure is the processor time of the workers and the server together, from the call that
starts the workflow to its end. A system can save some by handling answers late, so the table also has the time from the
last answer to the end.

Elsewhere: how each system is started and measured (workflows.py); the sender (peers/flows.py).
"""

import argparse
from typing import Final

from bench.drain import against, peers
from bench.peers.flows import ANSWERS
from bench.tools.ground import Ground, in_turns, opened, processes_option, server_options
from bench.tools.report import Comparison, Report, Say, Shown, Table
from bench.tools.stats import Summary, readable
from bench.workflows import OWN, Flowed, measure_flow

HELP: Final = "processor time of a fan-out whose answers arrive one by one, against DBOS"
_TITLE: Final = "Processor time for an item of a fan-out"
_AT_LEAST: Final = 2


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--items", type=int, default=300, metavar="N", help="of the fan-out (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds of each (default: %(default)s)")
    processes_option(parser)
    parser.set_defaults(concurrency=10, bulk=False)
    against(parser, ["dbos"])
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure the service and DBOS in turns."""
    dbos = peers(options, say).get("dbos")
    systems = {OWN: None, **({f"dbos {dbos.version}": dbos} if dbos else {})}
    with opened(options, say) as ground:

        def one(name: str, number: int) -> Flowed:
            with ground.database("answers", schema=name == OWN) as url:
                found = measure_flow(ground, systems[name], url, ANSWERS, options.items, options)
            say(f"round {number}: {name} {readable(found.cpu_ms)} ms of processor for each item")
            return found

        return _report(ground, in_turns(list(systems), options.rounds, one), options.items, say)


def _report(ground: Ground, found: dict[str, list[Flowed]], items: int, say: Say) -> Report:
    rows = []
    for name, rounds in found.items():
        _, cpu, server, late = (Summary.of(column) for column in zip(*rounds, strict=True))
        spread = f"{readable(cpu.low)}-{readable(cpu.high)}"
        rows.append((name, readable(cpu.median), spread, readable(server.median), f"{late.median:.2f}"))
    table = Table("answers", ("", "processor ms each", "spread", "of which server", "s after last answer"), rows)
    say(table.markdown())
    ours, *others = ([one.cpu_ms for one in rounds] for rounds in found.values())
    compared = [Comparison.of_times(_TITLE, ours, {"DBOS": theirs}, equal_to=["DBOS"]) for theirs in others]
    shown = [
        Shown.at_least("answers", "items for the same processor time", _AT_LEAST, "DBOS", one.speed) for one in compared
    ]
    beside = "".join(f", against {one.theirs} in DBOS" for one in compared)
    line = f"answers: {rows[0][1]} ms of processor time for each of {items} items{beside} ({ground.where()})"
    figures = {name: [one._asdict() for one in rounds] for name, rounds in found.items()}
    return Report(line, {**ground.facts(), "rounds": figures}, [table], shown=shown, comparisons=compared)

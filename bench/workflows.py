"""Workflows that wait: an order with an approval, a fan-out, and a conversation (peers/flows.py), beside DBOS.

The clock runs from the commit of the workflows to the end of the last one, and includes the sending. Processor time is
that of the workers and the server together.
"""

import argparse
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

import psycopg

from bench.drain import against, peers
from bench.peers.crew import Crew, run_command
from bench.peers.env import Installed
from bench.peers.flows import FLOWS, MEMBERS, MESSAGES, drive
from bench.tools.distance import away, delay_option
from bench.tools.flow_jobs import OwnDriver
from bench.tools.ground import Ground, in_turns, opened, processes_option, server_options, until
from bench.tools.report import Comparison, Report, Say, Shown, Table
from bench.tools.service import BenchService
from bench.tools.stats import Summary, readable

HELP: Final = "workflows a second that wait for a signal, for other jobs, or for messages"
_OWN: Final = "service"
_AT_LEAST: Final = {"order": 10, "fan-out": 5, "conversation": 5}
_WHAT: Final = {
    "order": "Workflow with four steps and an approval",
    "fan-out": f"Workflow with {MEMBERS} child jobs",
    "conversation": f"Workflow that answers {MESSAGES} messages",
}
_PEER_CONCURRENCY: Final = 50  # for the child jobs of a fan-out; DBOS runs the other workflows without a limit
_ORDERS_FOR_ONE: Final = {"order": 1, "fan-out": 100, "conversation": 10}
_QUEUES_KNOWN_S: Final = 1.5  # DBOS looks for new queues once a second


class Flowed(NamedTuple):
    """Workflows a second, and the milliseconds of processor time for one."""

    rate: float
    cpu_ms: float


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument(
        "--orders", type=int, default=2000, metavar="N", help="N / 10 conversations, N / 100 fan-outs (default: 2000)"
    )
    parser.add_argument("--flow", choices=FLOWS, action="append", help="measure only this one")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds per case (default: %(default)s)")
    processes_option(parser)
    parser.add_argument("--concurrency", type=int, default=10, metavar="N", help="jobs at once (default: %(default)s)")
    parser.add_argument("--bulk", action="store_true", help="send each set of approvals or messages in one transaction")
    delay_option(parser)
    against(parser, ["dbos"])
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure the service and DBOS in turns."""
    others = {name: peer for name, peer in peers(options, say).items() if name != "bare"}
    settings = {"processes": options.processes, "concurrency": options.concurrency, "bulk": options.bulk}
    with opened(options, say) as ground:

        def one(flow: str, delay_ms: float, name: str, number: int) -> Flowed:
            count = -(-options.orders // _ORDERS_FOR_ONE[flow])
            with ground.database("flows", schema=name == _OWN) as direct, away(ground, direct, delay_ms) as url:
                measure = _service if name == _OWN else partial(_peer, others[name])
                found = measure(ground, url, flow, count, options)
            say(f"round {number}: {flow}, {name} {readable(found.rate)}/s, {readable(found.cpu_ms)} ms of processor")
            return found

        found = {
            (flow, delay_ms): in_turns([_OWN, *others], options.rounds, partial(one, flow, delay_ms))
            for delay_ms in options.delay_ms
            for flow in options.flow or FLOWS
        }
        return _report(ground, found, others, {**settings, "orders": options.orders}, say)


def _service(ground: Ground, url: str, flow: str, count: int, options: argparse.Namespace) -> Flowed:
    with (
        psycopg.connect(url, autocommit=True) as conn,
        BenchService(
            url, handlers=OwnDriver.__module__, processes=options.processes, concurrency=options.concurrency
        ) as service,
    ):
        until(conn, service, "select exists (select from supervisor.waiting)", 30)
        return _timed(
            ground,
            count,
            lambda: drive(OwnDriver(conn), flow, count, options.bulk),
            lambda: sum(service.cpu_s().values()),
        )


def _peer(peer: Installed, ground: Ground, url: str, flow: str, count: int, options: argparse.Namespace) -> Flowed:
    peer = replace(peer, command=(*peer.command[:-1], f"{peer.command[-1]}_flows"))
    run_command(peer, "setup", url)
    with Crew(peer, url, processes=options.processes, concurrency=_PEER_CONCURRENCY, mode="latency") as crew:
        crew.go()
        time.sleep(_QUEUES_KNOWN_S)
        return _timed(
            ground,
            count,
            lambda: run_command(peer, "drive", url, flow, count, int(options.bulk))["seconds"],
            crew.cpu_s,
        )


def _timed(ground: Ground, count: int, seconds: Callable[[], float], cpu_s: Callable[[], float]) -> Flowed:
    before = cpu_s() + ground.server.cpu_s()
    rate = count / seconds()
    return Flowed(rate, (cpu_s() + ground.server.cpu_s() - before) * 1000 / count)


def _report(
    ground: Ground, found: dict[tuple[str, float], dict[str, list[Flowed]]], others: dict[str, Installed],
    settings: dict[str, int], say: Say,
) -> Report:  # fmt: skip
    rows, shown, figures = [], [], []
    said: dict[str, str] = {}
    for (flow, delay_ms), systems in found.items():
        for name, rounds in systems.items():
            rate, cpu = (Summary.of(column) for column in zip(*rounds, strict=True))
            ratio = Summary.of([ours.rate / one.rate for ours, one in zip(systems[_OWN], rounds, strict=True)])
            title = name if name == _OWN else f"{name} {others[name].version}"
            spread = f"{readable(rate.low)}-{readable(rate.high)}"
            times = "-" if name == _OWN else f"{ratio.median:.1f} x"
            rows.append(
                (f"{flow}, {title}", f"{delay_ms:g}", readable(rate.median), spread, times, readable(cpu.median))
            )
            figures.append(
                {"flow": flow, "delay_ms": delay_ms, "system": name, "rate": rate.as_dict(), "cpu_ms": cpu.as_dict()}
            )
            if name == _OWN:
                said.setdefault(flow, f"{readable(rate.median)} a second")
            elif not delay_ms:
                said[flow] += f", {times} DBOS"
                shown.append(Shown.at_least(f"workflows-{flow}", f"{flow}s a second", _AT_LEAST[flow], name, ratio))
    table = Table("workflows", ("", "ms away", "a second", "spread", "service / row", "processor ms each"), rows)
    say(table.markdown())
    return Report(
        f"workflows: {'; '.join(f'{flow}s {text}' for flow, text in said.items())} ({ground.where()})",
        {**ground.facts(), "settings": settings, "rows": figures},
        [table],
        shown=shown,
        comparisons=[
            Comparison.of_rates(
                _WHAT[flow], [one.rate for one in systems[_OWN]], {"DBOS": [one.rate for one in systems["dbos"]]}
            )
            for (flow, delay_ms), systems in found.items()
            if "dbos" in systems and not delay_ms
        ],
    )

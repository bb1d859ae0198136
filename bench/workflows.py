"""Workflows that wait: an order with an approval, a fan-out, and a conversation (peers/flows.py), beside DBOS.

The clock runs from the commit of the workflows to the end of the last one, and includes the sending. Processor time is
that of the workers and the server together, from the call that adds the workflows to that end. Both systems keep
finished workflows.
"""

import argparse
import json
import subprocess
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

import psycopg

from bench.drain import against, peers
from bench.peers.crew import Crew, run_command
from bench.peers.env import ROOT, Installed
from bench.peers.flows import FLOWS, MEMBERS, MESSAGES, Driven, drive
from bench.tools.distance import away, delay_option
from bench.tools.flow_jobs import OwnDriver
from bench.tools.ground import Ground, in_turns, opened, processes_option, server_options, until
from bench.tools.report import Comparison, Report, Say, Shown, Table
from bench.tools.service import BenchService
from bench.tools.stats import Summary, readable

HELP: Final = "workflows a second that wait for a signal, for other jobs, or for messages"
OWN: Final = "service"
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
    """Workflows a second, milliseconds of processor time for one (in all, and the server's), and `Driven.late_s`."""

    rate: float
    cpu_ms: float
    server_ms: float
    late_s: float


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
            with ground.database("flows", schema=name == OWN) as direct, away(ground, direct, delay_ms) as url:
                found = measure_flow(ground, others.get(name), url, flow, count, options)
            say(f"round {number}: {flow}, {name} {readable(found.rate)}/s, {readable(found.cpu_ms)} ms of processor")
            return found

        found = {
            (flow, delay_ms): in_turns([OWN, *others], options.rounds, partial(one, flow, delay_ms))
            for delay_ms in options.delay_ms
            for flow in options.flow or FLOWS
        }
        return _report(ground, found, others, {**settings, "orders": options.orders}, say)


def measure_flow(
    ground: Ground, peer: Installed | None, url: str, flow: str, count: int, options: argparse.Namespace
) -> Flowed:
    """One round of *peer*, or of the service if it is None."""
    return _peer(peer, ground, url, flow, count, options) if peer else _service(ground, url, flow, count, options)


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
    command = (*peer.command[:-1], f"{peer.command[-1]}_flows")
    peer = replace(peer, command=command, workload=replace(peer.workload, feature=flow))
    run_command(peer, "setup", url)
    words = [*command, "drive", url, flow, str(count), str(int(options.bulk))]
    with (
        Crew(peer, url, processes=options.processes, concurrency=_PEER_CONCURRENCY, mode="latency") as crew,
        subprocess.Popen(
            words, cwd=ROOT, env=peer.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as driver,
    ):

        def answer() -> str:
            assert driver.stdout is not None
            if not (line := driver.stdout.readline()):
                raise RuntimeError(f"the driver of {peer.peer.name} has failed: see the error above")
            return str(line)

        def driven() -> Driven:
            print("go", file=driver.stdin, flush=True)
            return Driven(**json.loads(answer()))

        try:
            crew.go()
            answer()  # what the idle workers use while the driver starts must not count
            time.sleep(_QUEUES_KNOWN_S)
            return _timed(ground, count, driven, crew.cpu_s)
        finally:
            driver.kill()


def _timed(ground: Ground, count: int, driven: Callable[[], Driven], cpu_s: Callable[[], float]) -> Flowed:
    workers_before, server_before = cpu_s(), ground.server.cpu_s()
    seconds, late_s = driven()
    workers_ms = (cpu_s() - workers_before) * 1000 / count
    server_ms = (ground.server.cpu_s() - server_before) * 1000 / count
    return Flowed(count / seconds, workers_ms + server_ms, server_ms, late_s)


def _report(
    ground: Ground, found: dict[tuple[str, float], dict[str, list[Flowed]]], others: dict[str, Installed],
    settings: dict[str, int], say: Say,
) -> Report:  # fmt: skip
    rows, shown, figures = [], [], []
    said: dict[str, str] = {}
    for (flow, delay_ms), systems in found.items():
        for name, rounds in systems.items():
            rate, cpu, _, _ = (Summary.of(column) for column in zip(*rounds, strict=True))
            ratio = Summary.of([ours.rate / one.rate for ours, one in zip(systems[OWN], rounds, strict=True)])
            title = name if name == OWN else f"{name} {others[name].version}"
            spread = f"{readable(rate.low)}-{readable(rate.high)}"
            times = "-" if name == OWN else f"{ratio.median:.1f} x"
            rows.append(
                (f"{flow}, {title}", f"{delay_ms:g}", readable(rate.median), spread, times, readable(cpu.median))
            )
            figures.append(
                {"flow": flow, "delay_ms": delay_ms, "system": name, "rate": rate.as_dict(), "cpu_ms": cpu.as_dict()}
            )
            if name == OWN:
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
                _WHAT[flow],
                [one.rate for one in systems[OWN]],
                {"DBOS": [one.rate for one in systems["dbos"]]},
                equal_to=["DBOS"],
            )
            for (flow, delay_ms), systems in found.items()
            if "dbos" in systems and not delay_ms
        ],
    )

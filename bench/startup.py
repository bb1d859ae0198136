"""How long a new process takes: a web process to its first enqueue, and the service to its first job."""

import argparse
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

import psycopg

from bench.drain import against, peers
from bench.latency import Ear
from bench.peers.crew import run_command
from bench.tools.ground import in_turns, opened, server_options
from bench.tools.jobs import SOCKET, mark
from bench.tools.report import Report, Say, Shown, Table
from bench.tools.service import BenchService
from bench.tools.stats import Summary, readable

HELP: Final = "from the import to the first enqueue, and from `supervisor run` to the first job"
_CONNECT: Final = "import psycopg; conn = psycopg.connect(url, autocommit=True)\n"
_PROGRAMS: Final = {
    "psycopg alone": f"{_CONNECT}conn.execute('select 1')",
    "enqueue by name": f"{_CONNECT}import supervisor; supervisor.enqueue(conn, 'mail', dict(n=1))",
    "enqueue by a handler": f"{_CONNECT}import supervisor\ndef mail(n: int): pass\n"
    "supervisor.handler('mail')(mail).enqueue(conn, n=1)",
    "procrastinate": "import procrastinate as p; app = p.App(connector=p.SyncPsycopgConnector(conninfo=url)).open()\n"
    "app.configure_task('mail').defer(n=1)",
}
_MODULES: Final = {"first job": "", "first job, a file left open": "left = open(__file__)"}


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--rounds", type=int, default=7, metavar="N", help="rounds per case (default: %(default)s)")
    against(parser, ["procrastinate"])
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Start each program once in each round."""
    pythons = dict.fromkeys(list(_PROGRAMS)[:-1], sys.executable)
    with opened(options, say) as ground, ground.database("producers") as url:
        if peer := peers(options, say).get("procrastinate"):
            run_command(peer, "setup", url)
            pythons["procrastinate"] = peer.command[0]

        def one(name: str, number: int) -> float:
            if name in pythons:
                return _first_enqueue_ms(pythons[name], _PROGRAMS[name], url)
            with ground.database("service") as own:
                return _first_job_ms(_MODULES[name], own)

        found = in_turns([*pythons, *_MODULES], options.rounds, one)
    took = {name: Summary.of(rounds) for name, rounds in found.items()}
    rows = [(name, readable(ms.median), f"{readable(ms.low)}-{readable(ms.high)}") for name, ms in took.items()]
    table = Table("startup", ("", "ms", "spread"), rows)
    say(table.markdown())
    ours, shown = took["enqueue by name"].median, []
    if theirs := took.get("procrastinate"):
        wanted = f"<= procrastinate's {theirs.median:.0f} ms"
        shown.append(Shown("startup", "import and first enqueue", wanted, f"{ours:.0f} ms", ours <= theirs.median))
    return Report(
        f"startup: {ours:.0f} ms from the import to the first enqueue, {took['first job'].median:.0f} ms from "
        f"`supervisor run` to the first job ({ground.where()})",
        {**ground.facts(), "ms": {name: ms.as_dict() for name, ms in took.items()}},
        [table],
        shown=shown,
    )


def _first_enqueue_ms(python: str, program: str, url: str) -> float:
    timed = (
        f"import os, sys, time; url, began = sys.argv[1], time.monotonic()\n{program}\n"
        "print(time.monotonic() - began, flush=True); os._exit(0)"
    )
    return 1000 * float(subprocess.run([python, "-c", timed, url], stdout=subprocess.PIPE, check=True).stdout)


def _first_job_ms(module: str, url: str) -> float:
    with tempfile.TemporaryDirectory() as place, Ear() as ear, psycopg.connect(url, autocommit=True) as conn:
        Path(place, "starting.py").write_text(f"import {mark.fn.__module__}\n{module}\n")
        mark.enqueue(conn, n=0, note="")
        began = time.monotonic_ns()
        with BenchService(url, {SOCKET: str(ear.path), "PYTHONPATH": place}, handlers="starting", processes=1):
            return (ear.heard(1, 60)[0] - began) / 1e6

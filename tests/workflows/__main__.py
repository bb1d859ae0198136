"""Run random handlers durably and in memory.

Exits with 1 if one is wrong or refused.
"""

import argparse
import atexit
import logging
import os
import random
import subprocess
import sys
import threading
import time
import warnings

import structlog

from tests.support import proc
from tests.support.database import Database
from tests.support.servers import Servers
from tests.upgrade.releases import previous
from tests.workflows.programs.drained import Cuts, Drained
from tests.workflows.programs.figures import Figures
from tests.workflows.programs.generate import generate
from tests.workflows.programs.judge import judge
from tests.workflows.programs.served import serve
from tests.workflows.programs.shrink import shrink
from tests.workflows.programs.source import source
from tests.workflows.programs.start import wrap_threads
from tests.workflows.programs.vary import varied

_SAID_EVERY = 100
_RANDOM_CUTS = 4
"""How many jobs with random cuts a program gets, beside those with each cut, when it is looked at closely."""


def _asked():
    words = argparse.ArgumentParser(prog="python -m tests.workflows", description=__doc__)
    words.add_argument("--programs", type=int, default=300)
    words.add_argument("--first", type=int, default=0, help="the number of the first one: give each process a range")
    words.add_argument("--seed", type=int, default=random.SystemRandom().randrange(10**6), help="default: random")
    words.add_argument("--only", type=int, nargs="+", help="only the programs of these numbers, cut at every point")
    words.add_argument("--everywhere", type=int, default=101, help="one of so many is cut at every point; 0: none")
    words.add_argument("--service", action="store_true", help="on a service, with kills, stops and cancels")
    words.add_argument("--previous", action="store_true", help="against the published release")
    words.add_argument("--sagas", action="store_true", help="only workflows with compensations")
    words.add_argument("--show", type=int, default=3, help="how many wrong and how many refused programs are printed")
    words.add_argument("--shrink-s", type=float, default=30, help="how long each of these is made smaller")
    words.add_argument("--hangs-s", type=float, default=30, help="a job that takes so long without a service is wrong")
    words.add_argument("--pg", default="18")
    words.add_argument("--unpacked", action="store_true", help=argparse.SUPPRESS)
    return words.parse_args()


def main() -> int:
    asked = _asked()
    if asked.previous and not asked.unpacked:
        command = [sys.executable, "-m", "tests.workflows", *sys.argv[1:], "--unpacked"]
        return subprocess.run(command, cwd=previous().root).returncode
    print(f"seed      {asked.seed}", flush=True)
    logging.disable()  # programs fail on purpose, and leave tasks behind
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())
    warnings.filterwarnings("ignore", "coroutine .* was never awaited")
    threading.excepthook = lambda _: None  # a thread that fails leaves no value, so its program is wrong
    proc.adopt_orphans()
    numbers = asked.only or range(asked.first, asked.first + asked.programs)
    wrap_threads()
    servers, began = Servers(), time.monotonic()
    try:
        server = servers.get(asked.pg)
        drained = Drained(Database.create(server), asked.hangs_s)
        figures = _served(asked, numbers, server) if asked.service else _drained(asked, numbers, drained)
        print(f"{figures.text()}\ntook      {time.monotonic() - began:.0f} s", flush=True)
        for verdicts in (figures.wrong, figures.refused):
            for number, verdict in list(verdicts.items())[: asked.show]:
                smallest = _smallest(_program(asked, number), verdict, drained, asked.shrink_s)
                print(f"\n---- --seed {asked.seed} --only {number}\n{smallest.text()}", flush=True)
        drained.close()
    finally:
        servers.close()
    return 0 if figures.good else 1


def _program(asked, number):
    return varied(generate(asked.seed, number), asked.seed, number, saga=asked.sagas)


def _drained(asked, numbers, drained):
    figures, began = Figures(), time.monotonic()
    for number in numbers:
        rng, text = random.Random(f"cuts {asked.seed} {number}"), source(_program(asked, number))
        jobs = [drained.run(text, Cuts.random(rng))]
        if asked.everywhere and (asked.only or number % asked.everywhere == 0):
            jobs += drained.everywhere(text, rng)
        figures.add(number, map(judge, jobs))
        if verdict := figures.wrong.get(number) or figures.refused.get(number):  # a long run may be ended early
            print(f"---- --seed {asked.seed} --only {number}\n{verdict.text()}", file=sys.stderr, flush=True)
        if verdict or figures.programs % _SAID_EVERY == 0:
            found = f"wrong {list(figures.wrong)}, refused {list(figures.refused)}"
            print(f"after {figures.programs} in {time.monotonic() - began:.0f} s: {found}", file=sys.stderr, flush=True)
    return figures


def _served(asked, numbers, server):
    sources = {number: source(_program(asked, number)) for number in numbers}
    jobs, faults = serve(Database.create(server), sources, random.Random(asked.seed))
    figures = Figures(faults=faults)
    for number, job in jobs.items():
        figures.add(number, [judge(job)])
    return figures


def _smallest(program, verdict, drained, limit_s):
    """The verdict on the smallest part of *program* that gets the same word without a service; else *verdict*."""
    found, rng = [verdict], random.Random(0)

    def jobs(text):
        yield from (drained.run(text, Cuts.random(rng)) for _ in range(_RANDOM_CUTS))
        yield from drained.everywhere(text, rng)

    def is_alike(smaller):
        alike = next((one for one in map(judge, jobs(source(smaller))) if one.word == verdict.word), None)
        found.append(alike or found[-1])
        return alike

    shrink(program, is_alike, limit_s)
    return found[-1]


if __name__ == "__main__":
    code = main()
    # Python would wait for the threads of a program that hangs.
    atexit._run_exitfuncs()
    os._exit(code)

"""One chaos run: load and faults side by side, then calm, then the checker."""

import random
import sys
import time
from pathlib import Path

from bench.tools.ageing import Size
from tests.chaos import calm, faults
from tests.chaos.aged import take_out
from tests.chaos.checker import check
from tests.chaos.evidence import KEPT, keep
from tests.chaos.load import Enqueuer, recent_jobs
from tests.chaos.programs import Programs
from tests.chaos.report import Report, delays
from tests.chaos.world import World
from tests.support import proc
from tests.support.servers import Servers

PRODUCERS = 4
SETTLED = 0.8
"""How often the next fault waits for a service that runs jobs; else it may meet two that are starting."""


def run(
    *,
    seed: int,
    seconds: float,
    per_s: float = 100.0,
    only: str = "",
    version: str = "18",
    pause_s: float = 1.5,
    logs: Path | None = None,
    keep_in: Path = KEPT,
    least_kinds: int = 0,
    least_jobs: int = 0,
    aged: Size | None = None,
    supervisors: int = 2,
) -> Report:
    """Run chaos for *seconds*, wait for calm, and judge.

    A run that is not clean, or that raises, leaves its logs and a dump of its database in a new folder of *keep_in*.
    The supervisors' logs of a run that is not clean also go to *logs*.
    On a slow machine the run goes on until it has had *least_kinds* of faults and *least_jobs*.
    """
    proc.adopt_orphans()
    rng = random.Random(seed)
    names = set(only.split(",")) if only else set(faults.FAULTS)
    servers = Servers()
    world, clean = None, False
    try:
        world = World(servers.get(version), nodes=supervisors, processes=2, concurrency=4, lease_s=3.0, aged=aged)
        missing = faults.missing(world)
        for fault, why in missing.items():
            print(f"chaos: without {fault}: {why}", file=sys.stderr, flush=True)
        names -= set(missing)
        recent = recent_jobs()
        producers = [
            Enqueuer(world.db.conninfo, rng.randrange(2**31), per_s / PRODUCERS, poison=0.001, recent=recent)
            for _ in range(PRODUCERS)
        ]
        programs = Programs(world.db, seed)
        for producer in (*producers, programs):
            producer.start()
        until = time.monotonic() + seconds
        while (
            time.monotonic() < until
            or len({entry["fault"] for entry in world.record}) < least_kinds
            or sum(producer.committed for producer in producers) < least_jobs
        ):
            name, does = faults.pick(rng)
            pause = rng.uniform(0.2, 1.0) * pause_s
            if name in names:
                does(world, rng)
                world.revive()
                if rng.random() < SETTLED:
                    world.wait_at_work(until)
                time.sleep(pause)
        world.calm()
        world.revive()
        for producer in (*producers, programs):
            producer.stop()
        for producer in producers:
            producer.join(20)
        figures, unlawful = programs.finish(world.revive)
        if aged:
            take_out(world.db, aged)
        calmed = calm.wait(world.db, world.revive)
        verdict = check(world.db)
        verdict.left_running, verdict.robbed = world.left_running, world.robbed
        verdict.unlawful = unlawful
        verdict.covered["random programs"] = figures.programs
        verdict.covered["of these, refused"] = len(figures.refused)
        verdict.covered["sleeps of all, after which no living worker may have lost its lease"] = world.sleeps
        verdict.covered["stops during lost answers, after which nothing may run"] = world.stops
        late = delays(world.db, world.began_at)
        services, clean = world.close(), verdict.clean
        tail = "" if verdict.clean else "\n".join(service.tail(60) for service in services[-2:])
        if not verdict.clean and logs:
            logs.write_text("\n".join(service.tail(1_000_000) for service in services))
        return Report(seed, verdict, calmed, late, world.record, missing, tail)
    finally:
        try:
            if world is not None:
                world.abandon()
                if not clean:
                    print(f"chaos: the logs and a dump are in {keep(world, keep_in, seed)}", file=sys.stderr)
        finally:
            servers.close()
            if world is not None and world.disk is not None:
                world.disk.close()

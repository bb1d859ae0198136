"""Healthy jobs next to kinds that hang, crash and leak: how often does one start again, and what does it cost?

    python -m tests.chaos.neighbours --seconds 600 --processes 1 4 --release 0.11.0          (make bad-neighbours)

Healthy jobs take from 10 ms to two minutes, and fill about half of the slots. Five kinds hang, and five crash.
Only the leaking kind is declared with `isolated=True`. On a release without that option, SUPERVISOR_MAX_RSS_MB recycles
its workers. All runs go on at once.
"""

import argparse
import math
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from bench.tools import machine
from tests.support import proc
from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.servers import Servers
from tests.support.service import ROOT, Service
from tests.upgrade import releases

_BUSY_SLOTS = 5
_SHORTEST_S = 0.01
_CALM_S = 240.0  # how long healthy jobs may take after the last one was enqueued

# A handler records its start with a delay, in which its kind may be quarantined. The time of its claim is exact.
_NOTE_CLAIMS = """
alter table effects add claimed_at timestamptz;
create function note_claim() returns trigger language plpgsql security definer as $$
begin
    new.claimed_at := coalesce((select started_at from supervisor.job where id = new.job_id), new.at);
    return new;
end $$;
create trigger note_claim before insert on effects for each row execute function note_claim()
"""
# A run that was followed by another one, with the bad jobs that ran in its process meanwhile. Pids are reused.
_REPEATED = """
select array(select array[b.kind, extract(epoch from b.claimed_at)::text] from effects b
              where b.pid = e.pid and b.kind like 'bad.%%' and b.at between e.at - interval '10 s' and e.next_at)
  from (select *, lead(at) over (partition by job_id order by at) as next_at from effects) e
 where e.kind like 'healthy.%%' and e.next_at is not null
"""
_CHARGED = "select count(*)::int from supervisor.jobs where kind like 'healthy.%%' and (crashes > 0 or attempts > 1)"
_LEFT = "select count(*) from supervisor.job where kind like 'healthy.%%'"


@dataclass(frozen=True)
class Counts:
    healthy: int
    finished: int
    repeated_starts: int
    by_kinds_kept_apart: int
    """Repeated starts in whose process a job had started whose kind was isolated, or quarantined before its claim."""
    charged: int
    """Healthy jobs that have lost an attempt, or have been blamed for a crash."""
    bad_starts: int
    most_connections: int
    processor_ms: int
    """The time of all the supervisor's processes, including those that have ended, for each healthy job."""


def run(
    db: Database,
    *,
    processes: int,
    seconds: float,
    longest_s: float,
    bad_every_s: float,
    seed: int,
    bad_pairs: int = 1,
    root: Path = ROOT,
    memory_group: Path | None = None,
) -> Counts:
    """Run the scenario on *db* with the package in *root*, in the control group *memory_group* if given."""
    rng = random.Random(seed)
    mean_s = longest_s / math.log(longest_s / _SHORTEST_S)
    bad_kinds = [*(f"bad.{how}{number}" for number in range(bad_pairs) for how in ("hangs", "crashes")), "bad.leaks"]
    plan = [(rng.uniform(0, seconds), kind, {}) for kind in bad_kinds for _ in range(round(seconds / bad_every_s))]
    for _ in range(healthy := round(seconds * processes * _BUSY_SLOTS / mean_s)):
        length = _SHORTEST_S * (longest_s / _SHORTEST_S) ** rng.random()
        plan.append((rng.uniform(0, seconds), rng.choice(["healthy.waits", "healthy.works"]), {"seconds": length}))
    under = ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', str(memory_group)] if memory_group else []
    handlers = "tests.chaos.neighbour_handlers"
    db.execute(_NOTE_CLAIMS)
    with Service(db, root=root, under=under, handlers=handlers, processes=processes, max_rss_mb=200) as service:
        service.wait_ready(120)
        began, connections = time.monotonic(), 0
        for at, kind, payload in sorted(plan, key=lambda one: one[0]):
            time.sleep(max(0.0, began + at - time.monotonic()))
            enqueue(db, kind, payload)
            connections = max(connections, len(db.server_sessions("pg-supervisor%")))
        while db.value(_LEFT, []) and time.monotonic() < began + seconds + _CALM_S:
            time.sleep(0.2)
        assert service.alive, service.tail()
        processor_s = sum(machine.cpu_s(process.pid) for process in service.processes())
        apart = {
            event["kind"]: db.value("select extract(epoch from %s::timestamptz)::float8", [event["timestamp"]])
            for event in reversed(service.events("kind.quarantined"))
        }
        service.stop()
    if root == ROOT:
        apart["bad.leaks"] = 0.0
    repeated = [bad for (bad,) in db.rows(_REPEATED, [])]
    return Counts(
        healthy=healthy,
        finished=db.value("select count(*)::int from supervisor.history where kind like 'healthy.%%'", []),
        repeated_starts=len(repeated),
        by_kinds_kept_apart=sum(any(float(at) > apart.get(kind, math.inf) for kind, at in bad) for bad in repeated),
        charged=db.value(_CHARGED, []),
        bad_starts=db.value("select count(*)::int from effects where kind like 'bad.%%'", []),
        most_connections=connections,
        processor_ms=round(1000 * processor_s / healthy),
    )


def main() -> int:
    words = argparse.ArgumentParser(prog="python -m tests.chaos.neighbours", description=__doc__)
    words.add_argument("--seconds", type=float, default=600.0)
    words.add_argument("--processes", type=int, nargs="+", default=[1, 4])
    words.add_argument("--release", help="also run this release, such as 0.11.0")
    words.add_argument("--seed", type=int, default=1)
    words.add_argument(
        "--memory-group", type=Path, help="run this tree in this control group, which has a memory limit"
    )
    asked = words.parse_args()
    trees = {"this tree": ROOT} | ({asked.release: releases.of(asked.release).root} if asked.release else {})
    proc.adopt_orphans()
    servers = Servers()
    try:
        server = servers.get("18")
        with ThreadPoolExecutor(len(trees) * len(asked.processes)) as pool:
            runs = {
                (name, processes): pool.submit(
                    run,
                    Database.create(server),
                    processes=processes,
                    seconds=asked.seconds,
                    longest_s=min(120.0, asked.seconds / 2),
                    bad_every_s=50.0,
                    bad_pairs=5,
                    seed=asked.seed,
                    root=root,
                    memory_group=asked.memory_group if root == ROOT else None,
                )
                for name, root in trees.items()
                for processes in asked.processes
            }
        counts = {key: one.result() for key, one in runs.items()}
    finally:
        servers.close()
    for (name, processes), one in counts.items():
        print(f"{name}, {processes} worker{'s' * (processes > 1)}: {one}")
    ours = [one for (name, _), one in counts.items() if name == "this tree"]
    return int(any(one.finished < one.healthy or one.by_kinds_kept_apart or one.charged for one in ours))


if __name__ == "__main__":
    sys.exit(main())

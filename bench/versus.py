"""Compares this tree with other commits: `python -m bench.versus COMMIT ...`.

Each tree runs single rounds of its own benches, on a server of its own. The trees take turns after each round.
A figure is the geometric mean of the rounds' ratios, with a range of two standard errors.

Always true: this file also runs inside the other trees, so it uses only what their benches have too.
"""

import argparse
import compileall
import importlib
import json
import math
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any, Final

import psycopg

from bench import drain, enqueue, latency
from bench.peers.env import install
from bench.peers.registry import PEERS

try:
    from bench.tools.ground import Ground, in_turns, opened
except ModuleNotFoundError:  # in a tree whose tools lie beside its benches
    from bench.ground import Ground, in_turns, opened  # type: ignore[import-untyped, no-redef]

_ROOT: Final = Path(__file__).resolve().parents[1]
_HERE: Final = "this tree"
_SERVE: Final = "--serve"
_JOBS: Final = {"drain": 50_000, "latency": 150, "enqueue": 2_000, "steps": 2_000}
_WHOLE: Final = {
    "options": "--rounds 1 --no-trips",
    "workflows": "--rounds 1 --orders 1000 --flow order",
    "features": "--rounds 1 --rows django",
    "inserts": "--rounds 1 --scale 0.1",
    "isolated": "--rounds 1 --jobs 200 --alone",
    "pinned": "",
    "crash": "--kills 10",
    "idle": "--waiting 0",
    "arrivals": "--rounds 1 --seconds 3",
}
"""A round of these is a whole run with such arguments. That takes long, so they run only if they are named."""
_NEW_SERVICE: Final = {"startup": 1, "memory": 2}
"""The workers of these benches. They also run only if they are named, once for each of the modules below."""
_PLAIN: Final = """
import os, socket, time
from supervisor import handler

@handler("mark")
async def mark() -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as ear:
        ear.sendto(f"0 {time.monotonic_ns()}".encode(), os.environ["BENCH_SOCKET"])
"""
_WORKFLOW: Final = """
from supervisor import Job

@handler("flow")
async def flow(job: Job) -> None:
    await job.step("now", time.time)
"""
_MODULES: Final = {"plain": _PLAIN, "workflow": _PLAIN + _WORKFLOW}
_SETTLING_S: Final = 1.0


def main() -> None:
    """Print each figure of each tree as a multiple of the first commit's."""
    parser = argparse.ArgumentParser(prog="python -m bench.versus", description="Compare this tree with commits.")
    parser.add_argument("commits", nargs="+", metavar="COMMIT", help="the first one is the base of the ratios")
    parser.add_argument("--only", choices=[*_JOBS, *_WHOLE, *_NEW_SERVICE], action="append", help="run only this bench")
    parser.add_argument("--rounds", type=int, default=30, metavar="N", help="rounds of each (default: %(default)s)")
    parser.add_argument("--jobs", type=int, metavar="N", help="jobs per round (default: depends on the bench)")
    parser.add_argument("--processes", type=int, default=4, metavar="N", help="workers (default: %(default)s)")
    options = parser.parse_args()
    if options.rounds < 2:
        parser.error("--rounds must be at least 2")
    with ExitStack() as stack:
        trees = {commit: stack.enter_context(checkout(commit)) for commit in options.commits} | {_HERE: _ROOT}
        runners = {name: stack.enter_context(_runner(tree)) for name, tree in trees.items()}
        for bench in options.only or _JOBS:
            request = f"{bench} {options.jobs or _JOBS.get(bench, 0)} {options.processes}"
            found = in_turns(list(trees), options.rounds, partial(_ask, runners, request))
            base = found[options.commits[0]]
            for figure in base[0]:
                for name, rounds in found.items():
                    values = [one[figure] for one in rounds]
                    against = "" if rounds is base else ratio(values, [one[figure] for one in base])
                    print(f"{figure:32} {name:12} {statistics.median(values):12,.2f}  {against}".rstrip(), flush=True)


def ratio(values: list[float], base: list[float]) -> str:
    """The mean ratio of the pairs and its range, as text.

    Pairs with a 0 are left out. A latency is 0 if the handler started before the producer learned of its commit.
    """
    logs = [math.log(value / other) for value, other in zip(values, base, strict=True) if value and other]
    if len(logs) < 2:
        return f"no ratio: only {len(logs)} of {len(values)} rounds are above 0 in both trees"
    mean, error = statistics.mean(logs), 2 * statistics.stdev(logs) / math.sqrt(len(logs))
    return f"{math.exp(mean):.3f} x ({math.exp(mean - error):.3f}-{math.exp(mean + error):.3f})"


@contextmanager
def checkout(commit: str) -> Iterator[Path]:
    """The files of *commit*, in a directory that exists inside the block."""
    packed = subprocess.run(["git", "archive", "--", commit], cwd=_ROOT, capture_output=True, check=False)
    if packed.returncode != 0:
        raise SystemExit(f"git cannot read the commit {commit}: {packed.stderr.decode(errors='replace').strip()}")
    with tempfile.TemporaryDirectory(prefix="bench-tree-") as place:
        subprocess.run(["tar", "-x"], input=packed.stdout, cwd=place, check=True)
        yield Path(place)


def _runner(tree: Path) -> subprocess.Popen[str]:
    """A process that measures in *tree*. It ends when its input is closed."""
    return subprocess.Popen(
        [sys.executable, "-P", __file__, _SERVE],
        cwd=tree, env={**os.environ, "PYTHONPATH": str(tree)}, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
    )  # fmt: skip


def _ask(runners: dict[str, subprocess.Popen[str]], request: str, name: str, number: int) -> dict[str, float]:
    runner = runners[name]
    assert runner.stdout is not None
    print(request, file=runner.stdin, flush=True)
    if not (answer := runner.stdout.readline()):
        raise SystemExit(f"round {number} of {name} has failed: see the error above")
    return dict(json.loads(answer))


def _serve() -> None:
    with opened(argparse.Namespace(dir=None), _note) as ground:
        for request in sys.stdin:
            bench, jobs, processes = request.split()
            print(json.dumps(_round(ground, bench, int(jobs), int(processes))), flush=True)


def _round(ground: Ground, bench: str, jobs: int, processes: int) -> dict[str, float]:
    if bench in _WHOLE:
        return {f"{bench}, {name}": value for name, value in _whole(bench, jobs, processes).items()}
    if bench in _NEW_SERVICE:
        found = {name: _new_service(ground, bench, module) for name, module in _MODULES.items()}
        return {f"{bench}, {name}, {figure}": value for name in found for figure, value in found[name].items()}
    if bench == "drain":
        settings = {"processes": processes, "concurrency": 10}
        return {"drain, jobs/s": _service_round(drain)(ground, jobs, settings, True, "v").rate}
    if bench == "steps":
        from bench import steps  # release 0.1.0 has none

        return {"steps, steps/s": steps._service(ground, jobs, {"processes": processes, "concurrency": 50}, "v")}
    producer = install(PEERS["service"], _note)
    if bench == "latency":
        return {"latency, p50 ms": _service_round(latency)(ground, producer, jobs, processes, "v").p50}
    single, bulk = enqueue._alone(ground, producer, jobs, 5 * jobs, "v")
    return {"enqueue, single/s": single, "enqueue, bulk/s": bulk}


def _new_service(ground: Ground, bench: str, module: str) -> dict[str, float]:
    """Start a service with the handlers of *module*. Measure the time to its first job, or its idle workers' memory."""
    from bench.tools.service import BenchService  # the earliest releases have it elsewhere

    compileall.compile_dir("supervisor", quiet=2)  # as an installation does
    with (
        tempfile.TemporaryDirectory() as place,
        latency.Ear() as ear,
        ground.database("new_service") as url,
        psycopg.connect(url, autocommit=True) as conn,
    ):
        Path(place, "starting.py").write_text(module)
        conn.execute("select supervisor.enqueue('mark', '{}'::jsonb)")
        env = {"BENCH_SOCKET": str(ear.path), "PYTHONPATH": place}
        began = time.monotonic_ns()
        with BenchService(url, env, handlers="starting", processes=_NEW_SERVICE[bench]) as service:
            first_job = ear.heard(1, 60)[0]
            if bench == "startup":
                return {"ms": (first_job - began) / 1e6}
            time.sleep(_SETTLING_S)
            workers = [_memory_mib(pid) for pid in service.worker_pids()]
            return {figure: max(worker[figure] for worker in workers) for figure in workers[0]}


def _memory_mib(pid: int) -> dict[str, float]:
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()[1:]
    mib = {name: int(size) / 1024 for name, size, _ in map(str.split, lines)}
    return {"RSS MiB": mib["Rss:"], "PSS MiB": mib["Pss:"], "own MiB": mib["Private_Clean:"] + mib["Private_Dirty:"]}


def _whole(bench: str, jobs: int, processes: int) -> dict[str, float]:
    module, parser = importlib.import_module(f"bench.{bench}"), argparse.ArgumentParser()
    module.arguments(parser)
    parser.set_defaults(jobs=jobs or None, processes=processes)
    found = module.run(parser.parse_args(_WHOLE[bench].split()), lambda _: None).figures
    if bench == "options":
        return {f"{row}/s": rounds[0]["rate"] for row, rounds in found["by_delay_ms"]["0"]["rounds"].items()}
    if bench == "workflows":
        return {f"{row['flow']}s/s": row["rate"]["median"] for row in found["rows"]}
    if bench == "features":
        # Up to release 0.11.0, `jobs_per_s` is the rate up to the empty queue.
        [rate] = found.get("emptied_per_s", {}).get("django") or [found["jobs_per_s"]["django"]["service"]["median"]]
        return {"Django tasks/s": rate}
    if bench == "inserts":
        rates = found["jobs_per_s"]
        return {f"{place}, {form}/s": rate for place in rates for form, [rate] in rates[place].items()}
    if bench == "isolated":
        return {f"{side}, {name}": value for side, [first] in found["rounds"].items() for name, value in first.items()}
    if bench == "pinned":
        return {"jobs/s": found["looks"][-1]["rate"], "claim p50 ms": found["looks"][-1]["p50_ms"]}
    if bench == "crash":
        return {f"{name} ms": 1000 * found[f"{name}_s"]["median"] for name in ("requeued", "claiming")}
    if bench == "arrivals":
        return {f"{row['asked']}/s, {name} ms": row[name] for row in found["rows"] for name in ("p50", "p99", "cpu")}
    return {"queries/s": found["queries_per_s"], "% of a core": 100 * sum(found["cpu_share"].values())}


def _service_round(bench: ModuleType) -> Callable[..., Any]:
    """The function of *bench* that measures one round of the service. Release 0.1.0 calls it `_service`."""
    found: Callable[..., Any] = getattr(bench, "service_round", None) or bench._service
    return found


def _note(text: str) -> None:
    print(text, file=sys.stderr)


if __name__ == "__main__":
    _serve() if sys.argv[1:] == [_SERVE] else main()

"""Each feature at an ordinary size and at ten times that, with and without an old snapshot in the database.

Processor time is that of the caller, the supervisor and PostgreSQL together. Memory is how far the peaks of the caller
and the supervisor rise. Buffers include those of the supervisor's start and stop.

Elsewhere: the rows, and how one is measured (growing/).
"""

import argparse
import json
import subprocess
import sys
from typing import Final

from bench.tools.ground import Ground, opened, server_options
from bench.tools.report import Report, Say, Shown, Table
from bench.tools.service import ROOT

HELP: Final = "whether the cost of any feature grows faster than its work"
_MOST_GROWTH: Final = 13
_MOST_AFTER_KILLS: Final = 1.5
_NOISE: Final = {"cpu_s": 0.05, "buffers": 1000, "memory_mb": 5}
"""A smaller cost at the ordinary size counts as this much."""
_COLUMNS: Final = ("interface", "work", "size", "snapshot", "CPU, s", "x", "buffers", "x", "memory, MB", "x")


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    parser.add_argument("--rows", metavar="NAME,...", help="default: all of bench/growing/rows.py")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the sizes (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=1, help="of the inputs (default: %(default)s)")
    parser.add_argument("--snapshot", choices=("none", "old", "both"), default="both", help="default: %(default)s")
    server_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure each row at both sizes."""
    from bench.growing.rows import ROWS  # it registers handlers

    names = options.rows.split(",") if options.rows else list(ROWS)
    if unknown := [name for name in names if name not in ROWS]:
        raise SystemExit(f"unknown rows: {', '.join(unknown)}; there are {', '.join(ROWS)}")
    lines, figures, worst, cpu_s = [], {}, {}, {}
    with opened(options, say) as ground:
        for name in names:
            row, size = ROWS[name], max(2, round(ROWS[name].size * options.scale))
            for snapshot in ("none", "old") if options.snapshot == "both" else (options.snapshot,):
                small, large = (_measure(ground, name, count, options.seed, snapshot) for count in (size, 10 * size))
                growth = {cost: large[cost] / max(small[cost], noise) for cost, noise in _NOISE.items()}
                cells = [
                    *(f"{large['cpu_s']:.2f}", f"{growth['cpu_s']:.1f}", f"{large['buffers']:,}"),
                    *(f"{growth['buffers']:.1f}", f"{large['memory_mb']:.0f}", f"{growth['memory_mb']:.1f}"),
                ]
                lines.append((row.interface, row.title, f"{10 * size:,}", snapshot, *cells))
                figures[f"{name}, {snapshot}"] = {"size": size, "ordinary": small, "ten times": large}
                cpu_s[name, snapshot] = large["cpu_s"]
                worst[name + " under an old snapshot" * (snapshot == "old")] = max(growth.values())
                say(f"{name}, snapshot {snapshot}: {' '.join(cells)}")
    table = Table("growth", _COLUMNS, lines)
    say(table.markdown())
    name, factor = max(worst.items(), key=lambda entry: entry[1])
    over = sum(growth > _MOST_GROWTH for growth in worst.values())
    shown = [Shown("growth", "the cost of ten times the work", f"<= {_MOST_GROWTH} x", f"{factor:.1f} x", not over)]
    if cpu_s.keys() >= {("kills", "none"), ("kinds", "none")}:
        ratio = cpu_s["kills", "none"] / cpu_s["kinds", "none"]
        what = "processor time of a healthy job after ten kills, against none"
        shown.append(Shown("kills", what, f"<= {_MOST_AFTER_KILLS} x", f"{ratio:.2f} x", ratio <= _MOST_AFTER_KILLS))
    line = f"growth: {over} of {len(worst)} rows are above {_MOST_GROWTH} x; the worst is {name}, at {factor:.1f} x"
    return Report(f"{line} ({ground.where()})", {**ground.facts(), "rows": figures}, [table], shown=shown)


def _measure(ground: Ground, name: str, size: int, seed: int, snapshot: str) -> dict[str, float]:
    with ground.database("growth") as url:
        words = map(str, (name, size, seed, url, ground.server.pid, int(snapshot == "old")))
        command = [sys.executable, "-m", "bench.growing.measure", *words]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"the row {name} has failed at the size {size}: {done.stderr[-2000:]}")
    return dict(json.loads(done.stdout.splitlines()[-1]))

"""`python -m bench NAME [options]`."""

import argparse
import json
import signal
import sys
from pathlib import Path

from bench import (
    answers,
    arrivals,
    celery,
    costs,
    crash,
    drain,
    drawn,
    enqueue,
    features,
    fleet,
    growth,
    idle,
    inserts,
    isolated,
    latency,
    options,
    ordinary,
    pinned,
    steps,
    suite,
    sustained,
    workflows,
)
from bench.tools.chart import draw
from bench.tools.report import Bench, as_dict, targets

BENCHES: dict[str, Bench] = {
    "ordinary": ordinary,
    "inserts": inserts,
    "drawn": drawn,
    "drain": drain,
    "options": options,
    "features": features,
    "costs": costs,
    "latency": latency,
    "fleet": fleet,
    "arrivals": arrivals,
    "pinned": pinned,
    "crash": crash,
    "workflows": workflows,
    "answers": answers,
    "enqueue": enqueue,
    "idle": idle,
    "sustained": sustained,
    "steps": steps,
    "celery": celery,
    "isolated": isolated,
    "growth": growth,
}


def main() -> int:
    """Run one bench. Return 0 if the measurement succeeded."""
    parser = argparse.ArgumentParser(prog="python -m bench", description="Measure the service on a server of its own.")
    names = parser.add_subparsers(dest="name", required=True, metavar="NAME")
    for name, bench in BENCHES.items():
        one = names.add_parser(name, help=bench.HELP, description=bench.HELP)
        one.add_argument("--chart", type=Path, metavar="FILE", help="draw the figures, as .svg or .png")
        one.add_argument("--json", action="store_true", help="print all figures as JSON, and nothing else")
        bench.arguments(one)
    suite.arguments(names.add_parser("all", help=suite.HELP, description=suite.HELP))
    given = parser.parse_args()
    # Treat SIGTERM like Ctrl-C, so that the bench stops its server and its services.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    def say(text: str) -> None:
        print(text, file=sys.stderr if given.json else sys.stdout, flush=True)

    if given.name == "all":
        return suite.run(given, BENCHES, lambda text: print(text, flush=True))
    report = BENCHES[given.name].run(given, say)
    if given.chart and report.chart:
        draw(report.chart, given.chart)
    if given.json:
        print(json.dumps({**as_dict(given.name, report), "line": report.line}, indent=2))
    else:
        print(f"\n{targets(report)}{report.line}")
    return 0


if __name__ == "__main__":
    raise SystemExit(main())

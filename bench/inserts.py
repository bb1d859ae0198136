"""Jobs with one insert, in both forms: committed together with the job, and separately, as in the other queues.

All forms and the other queues take turns, first on direct connections and then behind PgBouncer.

Elsewhere: how a queue is started and timed (ordinary.py).
"""

import argparse
import shutil
import sys
from dataclasses import dataclass
from functools import partial
from typing import Final

from bench.ordinary import LOADS, OURS, Load, other_queues, queue_options, started
from bench.peers.env import Installed
from bench.tools.ground import Ground, in_turns, opened
from bench.tools.report import Comparison, Report, Say, Shown, Table
from bench.tools.slow_server import slow_server
from bench.tools.stats import Summary, readable

HELP: Final = "one insert, committed with the job or separately, directly and behind PgBouncer"
_PLACES: Final = {"direct": LOADS["short-transaction"], "PgBouncer": LOADS["pooled-transaction"]}
_SEPARATELY: Final = "separately"


@dataclass(frozen=True, slots=True)
class Form:
    """One way in which pg-supervisor runs the job, and its *title* in the overview."""

    title: str
    commits_separately: bool = False
    pooler_cleanup: bool = True
    target: float = 0

    def of(self, load: Load) -> Load:
        """*load* in this form."""
        return load._replace(commits_separately=self.commits_separately, pooler_cleanup=self.pooler_cleanup)


_FORMS: Final = {
    "direct": {
        _SEPARATELY: Form("Jobs with one insert", commits_separately=True),
        "with the job": Form("Exactly-once insert"),
    },
    "PgBouncer": {
        _SEPARATELY: Form("Jobs with one insert, behind PgBouncer", commits_separately=True),
        "with the job": Form("Exactly-once insert, behind PgBouncer"),
        "with the job, no cleanup": Form(
            "Exactly-once insert, behind PgBouncer without cleanup", pooler_cleanup=False, target=0.9
        ),
    },
}


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of this bench."""
    queue_options(parser)


def run(options: argparse.Namespace, say: Say) -> Report:
    """Measure each form and each other queue in turns."""
    others, places = other_queues(options, say), list(_PLACES)
    if shutil.which("pgbouncer") is None:
        say("left out: the rows behind PgBouncer, because pgbouncer is not on the path: apt install pgbouncer")
        places.remove("PgBouncer")
    with opened(options, say) as ground, slow_server() as port:

        def one(place: str, side: str, number: int) -> float:
            if side in others:
                who, python, load = side, others[side].command[0], _PLACES[place]
            else:
                who, python, load = OURS, sys.executable, _FORMS[place][side].of(_PLACES[place])
            with started(ground, who, python, load, 0, options.processes, port) as queue:
                rate = queue.measure(load, options.processes, options.scale).rate
            say(f"round {number}: {place}, {side}: {readable(rate)} jobs/s")
            return rate

        rates = {place: in_turns([*_FORMS[place], *others], options.rounds, partial(one, place)) for place in places}
        return _report(ground, rates, others, say)


def _report(ground: Ground, rates: dict[str, dict[str, list[float]]], others: dict[str, Installed], say: Say) -> Report:
    rows, shown, comparisons, speeds = [], [], [], []
    for place, by_side in rates.items():
        for name, form in _FORMS[place].items():
            relative = "-"
            if others:
                compared = Comparison.of_rates(form.title, by_side[name], {who: by_side[who] for who in others})
                speeds.append(compared.speed.median)
                relative = f"{compared.speed.median:.2f} x {compared.other}"
                comparisons.append(compared)
                if form.target:
                    shown.append(
                        Shown.at_least("inserts-pooler", form.title, form.target, compared.other, compared.speed)
                    )
            rows.append((place, OURS, name, *_figures(by_side[name]), relative))
        for who, peer in others.items():
            rows.append((place, f"{who} {peer.version}", _SEPARATELY, *_figures(by_side[who]), "-"))
    table = Table("inserts", ("connection", "queue", "the insert commits", "jobs/s", "spread", "relative speed"), rows)
    say(table.markdown())
    line = "no other queue was run"
    if speeds:
        line = f"{min(speeds):.2f} to {max(speeds):.2f} x the rate of the fastest other queue"
    figures = {**ground.facts(), "jobs_per_s": rates, "versions": {who: peer.version for who, peer in others.items()}}
    return Report(f"inserts: {line} ({ground.where()})", figures, [table], shown=shown, comparisons=comparisons)


def _figures(rates: list[float]) -> tuple[str, str]:
    rate = Summary.of(rates)
    return readable(rate.median), f"{readable(rate.low)}-{readable(rate.high)}"

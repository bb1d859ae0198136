"""The overview compares with the fastest alternative, also where that one wins, and survives a partial run."""

import argparse
import re
import tomllib
from pathlib import Path
from types import SimpleNamespace

import pytest

from bench import suite
from bench.__main__ import BENCHES
from bench.tools.machines_section import Machines
from bench.tools.readme import BEGIN, END, with_speed
from bench.tools.report import Comparison, Report
from manual.pages import DOCS, README

PAGE = DOCS / "reference/benchmarks.md"
PLAN = tomllib.loads(Path(suite.__file__).with_suffix(".toml").read_text())
BACKLOG = Comparison.of_rates("Backlog", [100, 90, 120], {"slow": [10, 10, 10], "fast": [200, 100, 200]})
PICKUP = Comparison.of_times("Pickup", [1, 1, 1], {"slow": [9, 9, 9], "fast": [3, 2, 4]})
BACKLOG_ROW = "| [Backlog](#drain) | 100/s | fast | 200/s | **0.60 x** (0.50 to 0.90) |"
PICKUP_ROW = "| [Pickup](#latency) | 1.00 ms | fast | 3.00 ms | **3.0 x** (2.0 to 4.0) |"


def bench(result):
    def arguments(parser):
        parser.set_defaults(known_peers=())
        parser.add_argument("--rounds")

    def run(options, say):
        if isinstance(result, Exception):
            raise result
        return Report("measured", {}, comparisons=[result])

    return SimpleNamespace(arguments=arguments, run=run)


def rows_after(place, **results):
    """Run the suite on benches with these results. Return the rows of the overview, and the text of the README."""
    page, readme = place / "page.md", place / "README.md"
    readme.write_text(f"{BEGIN}\n{END}\n")
    parser = argparse.ArgumentParser()
    suite.arguments(parser)
    words = ["--only", ",".join(results), "--peers", "none", "--out", str(page), "--readme", str(readme)]
    suite.run(parser.parse_args(words), {name: bench(result) for name, result in results.items()}, print)
    rows = [line for line in page.read_text().splitlines() if line.startswith("| [")]
    return rows, " ".join(readme.read_text().split())


@pytest.mark.parametrize(
    ("rates", "verdict", "speed"),
    [([11, 12, 13], "faster", "1.20"), ([9, 12, 13], "level", "1.20"), ([7, 8, 10], "level", "0.80"),
     ([7, 8, 9], "slower", "0.80")],
)  # fmt: skip
def test_the_readme_judges_its_chosen_rows_by_their_range(tmp_path, rates, verdict, speed):
    chosen = Comparison.of_rates("Backlog of empty jobs", rates, {"fast": [10, 10, 10]})
    _, readme = rows_after(tmp_path, latency=PICKUP, drain=chosen)
    assert readme.endswith(f"rounds. It is **{verdict}** for empty jobs ({speed}x fast). {END}")


def test_the_readme_names_the_worst_ordinary_row_although_nobody_chose_it():
    rows = [("Good jobs", "ordinary", 0.9), ("Bad jobs", "ordinary", 0.3), ("Steps", "options", 0.1)]
    page = "\n".join(f"| [{what}](#{name}) | 1/s | fast | 2/s | **{x} x** ({x} to {x}) |" for what, name, x in rows)
    readme = " ".join(with_speed(BEGIN + END, page, {}).split())
    assert readme.endswith(f"rounds. Its worst ordinary workload is bad jobs (0.3x fast). {END}")


def test_the_readme_has_the_figures_of_the_page():
    assert README.read_text() == with_speed(README.read_text(), PAGE.read_text(), PLAN["readme_rows"])


def test_each_machine_that_is_still_named_is_described_once():
    machines = Machines("* Machine 1: cpu old\n* Machine 2: cpu kept\n")
    facts = [{"cpu": "kept", "load_1min": 1}, {"cpu": "new", "load_1min": 2}, {"cpu": "new", "load_1min": 3}]
    sections = [machines.measured_on({"machine": one}) for one in facts]
    assert sections[-1] == "Measured at commit unknown on [machine 3](#machines), load_1min 3."
    assert machines.section(sections) == "## Machines\n\n* Machine 2: cpu kept\n* Machine 3: cpu new"


def test_the_headlines_name_benches_and_options_that_exist():
    benches = dict(re.findall(r"^\| \[([^]]+)\]\(#(\w+)\)", PAGE.read_text(), re.MULTILINE))
    assert {benches[title] for title in PLAN["readme_rows"]} == PLAN["headlines"].keys()
    for name, words in PLAN["headlines"].items():
        parser = argparse.ArgumentParser()
        BENCHES[name].arguments(parser)
        assert parser.parse_args(words.split()).rounds == 3


def test_a_bench_that_did_not_run_keeps_its_rows(tmp_path):
    rows_after(tmp_path, drain=BACKLOG)
    assert rows_after(tmp_path, latency=PICKUP)[0] == [BACKLOG_ROW, PICKUP_ROW]


def test_a_bench_that_failed_loses_its_rows(tmp_path):
    rows_after(tmp_path, drain=BACKLOG, latency=PICKUP)
    assert rows_after(tmp_path, drain=RuntimeError("no figure"))[0] == [PICKUP_ROW]

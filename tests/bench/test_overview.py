"""The overview compares with the fastest alternative, also where that one wins, and survives a partial run."""

import argparse
import re
import tomllib
from pathlib import Path
from types import SimpleNamespace

from bench import ordinary, suite
from bench.__main__ import BENCHES
from bench.tools.machines_section import Machines
from bench.tools.report import Comparison, Report
from manual.pages import README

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
    """Run the suite on benches with these results. Return the rows of the overview on the page and in the README."""
    page, readme = place / "page.md", place / "README.md"
    readme.write_text(f"{suite.BEGIN}\n{suite.END}\n")
    parser = argparse.ArgumentParser()
    suite.arguments(parser)
    words = ["--only", ",".join(results), "--peers", "none", "--out", str(page), "--readme", str(readme)]
    suite.run(parser.parse_args(words), {name: bench(result) for name, result in results.items()}, print)
    return [[line for line in file.read_text().splitlines() if line.startswith("| [")] for file in (page, readme)]


def test_the_readme_repeats_its_chosen_rows_of_the_page(tmp_path):
    chosen = Comparison.of_rates("A mix of computing and waiting jobs", [1], {"fast": [2]})
    (first, *others), in_readme = rows_after(tmp_path, latency=PICKUP, drain=BACKLOG, ordinary=chosen)
    assert others == [BACKLOG_ROW, PICKUP_ROW]
    assert in_readme == [first.replace("](#", "](docs/benchmarks.md#")]


def test_the_range_of_other_workloads_leaves_out_the_rows_of_the_readme():
    ratios = {"Jobs with one insert": 0.1, "Jobs that make 30 ORM queries": 1.2, "Jobs with one insert, 1 ms away": 0.5}
    assert re.findall(r"\d\.\d+", ordinary.ranges(ratios, [2, 0.3])) == ["0.50", "1.20", "0.30", "2.00"]


def test_each_machine_that_is_still_named_is_described_once():
    machines = Machines("* Machine 1: cpu old\n* Machine 2: cpu kept\n")
    facts = [{"cpu": "kept", "load_1min": 1}, {"cpu": "new", "load_1min": 2}, {"cpu": "new", "load_1min": 3}]
    sections = [machines.measured_on({"machine": one}) for one in facts]
    assert sections[-1] == "Measured at commit unknown on [machine 3](#machines), load_1min 3."
    assert machines.section(sections) == "## Machines\n\n* Machine 2: cpu kept\n* Machine 3: cpu new"


def test_the_headlines_name_benches_and_options_that_exist():
    plan = tomllib.loads(Path(suite.__file__).with_suffix(".toml").read_text())
    in_readme = re.findall(r"^\| \[(.+)\]\(docs/benchmarks.md#(\w+)\)", README.read_text(), re.MULTILINE)
    assert [title for title, _ in in_readme] == plan["readme_rows"]
    assert {name for _, name in in_readme} == plan["headlines"].keys()
    for name, words in plan["headlines"].items():
        parser = argparse.ArgumentParser()
        BENCHES[name].arguments(parser)
        assert parser.parse_args(words.split()).rounds == 3


def test_a_bench_that_did_not_run_keeps_its_rows(tmp_path):
    rows_after(tmp_path, drain=BACKLOG)
    assert rows_after(tmp_path, latency=PICKUP)[0] == [BACKLOG_ROW, PICKUP_ROW]


def test_a_bench_that_failed_loses_its_rows(tmp_path):
    rows_after(tmp_path, drain=BACKLOG, latency=PICKUP)
    assert rows_after(tmp_path, drain=RuntimeError("no figure"))[0] == [PICKUP_ROW]

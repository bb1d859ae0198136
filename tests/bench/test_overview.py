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
from bench.tools.readme import BEGIN, END, speeds, with_speed
from bench.tools.report import Comparison, Report
from manual.pages import DOCS, README

PAGE = DOCS / "reference/benchmarks.md"
PLAN = tomllib.loads(Path(suite.__file__).with_suffix(".toml").read_text())
BACKLOG = Comparison.of_rates("Backlog", [100, 90, 120], {"slow": [10, 10, 10], "fast": [200, 100, 200]}, ["fast"])
PICKUP = Comparison.of_times("Pickup", [1, 1, 1], {"slow": [9, 9, 9], "fast": [3, 2, 4]}, ["fast"])
BACKLOG_ROW = "| [Backlog](#drain) | 100/s | fast | 200/s | **0.60 x** (0.50 to 0.90) |"
PICKUP_ROW = "| [Pickup](#latency) | 1.00 ms | fast | 3.00 ms | **3.0 x** (2.0 to 4.0) |"


def bench(result):
    def arguments(parser):
        for option in set(re.findall(r"--[a-z-]+", " ".join(PLAN["run"].values()))):
            parser.add_argument(option, nargs="?")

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
    ("rates", "speed"),
    [([11, 12, 13], "1.20x"), ([9, 12, 13], "1.20x (level)"), ([7, 8, 10], "0.80x (level)"), ([7, 8, 9], "0.80x")],
)
def test_the_readme_judges_its_chosen_rows_by_their_range(tmp_path, rates, speed):
    chosen = Comparison.of_rates("Backlog of empty jobs", rates, {"fast": [10, 10, 10]})
    _, readme = rows_after(tmp_path, latency=PICKUP, drain=chosen, ordinary=BACKLOG)
    assert f"---:| | Empty jobs | fast | {speed} | - | | Backlog | fast | 0.60x | - | {END}" in readme


def test_the_readme_ends_with_the_worst_row_although_nobody_chose_it():
    rows = [("Bad jobs", 0.3), ("Good jobs", 0.9), ("Other jobs", 0.5)]
    page = "\n".join(f"| [{what}](#drain) | 1/s | fast | 2/s | **{x} x** ({x} to {x}) |" for what, x in rows)
    _, _, table, _ = with_speed(BEGIN + END, page, {"Good jobs": "Good"}).split("\n\n")
    assert table.splitlines()[2:] == ["| Good | fast | 0.9x | - |", "| Bad jobs | fast | 0.3x | - |"]


def test_the_first_burst_and_celerys_results_are_read_from_their_sections():
    page = """
| Jobs that compute for 200 ms | pg-supervisor | 9 | 9-9 | 6.00 | 1 |
|  | slow 1.0 | 9 | 9-9 | 7.00 | 1 |
|  | fast 2.0 | 9 | 9-9 | 8.00 | 1 |
|  | limit of slots and cores | 10.0 |  |  |  |
| Other jobs | pg-supervisor | 90 | 90-90 | 60.0 | - |

| tasks a second, with results | 800 | 1,000 | - |
"""
    assert [row[1:3] for row in speeds(page)] == [("Celery on Redis", "0.80"), ("fast", "0.75")]


def test_a_cost_is_the_time_of_one_core_without_what_the_handler_computes():
    page = """
| [Jobs that compute for 200 ms](#ordinary) | 8.00/s | celery | 9/s | **0.90 x** (0.90 to 0.90) |
| [Empty](#drain) | 80,000/s | fast | 1/s | **0.80 x** (0.80 to 0.80) |
| [Pickup](#latency) | 1.00 ms | fast | 0.70 ms | **0.70 x** (0.70 to 0.70) |
| [A mix of jobs](#ordinary) | 300/s | fast | 500/s | **0.60 x** (0.60 to 0.60) |

## ordinary

Measured on [machine 1](#machines).

## drain

Measured on [machine 2](#machines).

## Machines

* Machine 1: cpu small, cores 2
* Machine 2: cpu large, cores 4
"""
    phrases = {"Jobs that compute for 200 ms": "Computing", "Empty": "Empty", "Pickup": "Pickup"}
    assert with_speed(BEGIN + END, page, phrases).split("\n\n")[2].splitlines()[2:] == [
        "| Computing | Celery | 0.90x | 50 |",
        "| Empty | fast | 0.80x | 0.050 |",
        "| Pickup | fast | 0.70x | 1.0 |",
        "| A mix of jobs | fast | 0.60x | - |",
    ]


def test_a_row_is_equal_work_only_if_the_fastest_queue_does_the_same_and_keeps_its_table(tmp_path):
    rows_after(tmp_path, inserts=Comparison.of_rates("Kept", [2], {"keeps": [1], "drops": [3]}, equal_to=["keeps"]))
    rows_after(tmp_path, drain=BACKLOG)
    rows_after(tmp_path, latency=PICKUP)
    equal, _, more = (tmp_path / "page.md").read_text().partition("| More work than the other queue |")
    assert BACKLOG_ROW in equal
    assert BACKLOG_ROW not in more
    assert "[Kept]" not in equal
    assert "[Kept]" in more


def test_a_section_that_the_suite_no_longer_lists_leaves_the_page(tmp_path):
    (tmp_path / "page.md").write_text("## retired\n\nold figures\n\n## idle\n\nkept figures\n")
    rows_after(tmp_path, drain=BACKLOG)
    assert re.findall(r"^\w+ figures$", (tmp_path / "page.md").read_text(), re.MULTILINE) == ["kept figures"]


def test_the_page_is_short_and_has_the_sections_of_the_suite():
    assert re.findall(r"^## ([a-z]+)$", PAGE.read_text(), re.MULTILINE) == list(PLAN["run"])
    assert len(PAGE.read_text().split()) <= 4000


def test_the_readme_has_the_figures_of_the_page():
    assert README.read_text() == with_speed(README.read_text(), PAGE.read_text(), PLAN["readme_rows"])


def test_each_machine_that_is_still_named_is_described_once():
    machines = Machines("* Machine 1: cpu old\n* Machine 2: cpu kept\n")
    facts = [{"cpu": "kept", "load_1min": 1}, {"cpu": "new", "load_1min": 2}, {"cpu": "new", "load_1min": 3}]
    facts[-1] |= {"release": "1.2.3", "commit": "abc"}
    sections = [machines.measured_on({"machine": one}) for one in facts]
    assert sections[-1] == "Measured with release 1.2.3 on [machine 3](#machines), load_1min 3."
    assert machines.section(sections) == "## Machines\n\n* Machine 2: cpu kept\n* Machine 3: cpu new"


def test_the_readme_chooses_rows_that_exist():
    assert PLAN["readme_rows"].keys() <= {row.title for row in speeds(PAGE.read_text())}


@pytest.mark.parametrize("name", PLAN["run"])
def test_each_section_has_three_rounds_and_options_and_peers_that_exist(name):
    parser = argparse.ArgumentParser()
    BENCHES[name].arguments(parser)
    parser.parse_args(PLAN["small"][name].split())
    assert parser.parse_args(PLAN["run"][name].split()).rounds >= 3
    assert set(PLAN["peers"].get(name, ())) <= set(parser.get_default("known_peers") or ())


def test_a_bench_that_did_not_run_keeps_its_rows(tmp_path):
    rows_after(tmp_path, drain=BACKLOG)
    assert rows_after(tmp_path, latency=PICKUP)[0] == [BACKLOG_ROW, PICKUP_ROW]


def test_a_bench_that_failed_loses_its_rows(tmp_path):
    rows_after(tmp_path, drain=BACKLOG, latency=PICKUP)
    assert rows_after(tmp_path, drain=RuntimeError("no figure"))[0] == [PICKUP_ROW]

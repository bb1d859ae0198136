"""Runs the benches that suite.toml lists, and writes their page: `python -m bench all`.

The benches run one after another, with the arguments in suite.toml. Each returns its tables and its chart, which fill
the template benchmarks.md.in. suite.toml supplies each section's introduction, its legend, and what bounds its figures.
Everything else on the page is generated. Targets are printed, and stay off the page.

Each section names its own release and machine. So `--only` replaces some sections, and their rows in the overview, and
keeps the other sections that suite.toml lists.

Always true: a bench that fails is named on the page with its error, and the exit code says so. The page is written
after each bench, so a run that is interrupted keeps what it has measured.
"""

import argparse
import json
import re
import textwrap
import time
import tomllib
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from bench.peers.registry import PEERS
from bench.tools.chart import draw
from bench.tools.machines_section import Machines
from bench.tools.readme import with_speed
from bench.tools.report import Bench, Comparison, Report, Say, as_dict, targets

HELP: Final = "run the benches of the page (about half an hour) and write docs/reference/benchmarks.md"
_SECTION: Final = re.compile(r"^## ([a-z]+)$.*?(?=^## |\Z)", re.MULTILINE | re.DOTALL)
_ROW: Final = re.compile(r"^\| \[[^]]+\]\(#([a-z]+)\) \|.*$", re.MULTILINE)
_COLUMNS: Final = "| pg-supervisor | Compared with | Its result | Relative speed |\n|---|---:|---|---:|---:|"
_EQUAL: Final = "Equal work"
_MORE: Final = "More work than the other queue"
_HERE: Final = Path(__file__).resolve().parent


def arguments(parser: argparse.ArgumentParser) -> None:
    """The options of the suite."""
    parser.add_argument(
        "--out", type=Path, default=Path("docs/reference/benchmarks.md"), metavar="FILE", help="page to write"
    )
    parser.add_argument(
        "--charts", type=Path, metavar="DIR", help="where charts go (default: benchmarks/ beside the page)"
    )
    parser.add_argument("--readme", type=Path, metavar="FILE", help="summarise the figures between this file's marks")
    parser.add_argument("--figures", type=Path, metavar="FILE", help="write all figures as JSON")
    parser.add_argument("--only", default="", metavar="NAME,...", help="these benches only; the page keeps the others")
    parser.add_argument("--peers", default="all", metavar="PEER,...", help="compare with these queues only, or none")
    parser.add_argument("--rounds", type=int, metavar="N", help="rounds of the benches that have several")
    parser.add_argument("--small", action="store_true", help="use tiny sizes, only to test the suite itself")
    parser.add_argument("--dir", type=Path, metavar="DIR", help="where the servers' files go (default: temporary)")


def run(options: argparse.Namespace, benches: Mapping[str, Bench], say: Say) -> int:
    """Run the benches and write the page. Return 0 if all succeeded."""
    plan = tomllib.loads((_HERE / "suite.toml").read_text())
    names = list(filter(None, options.only.split(","))) or list(plan["run"])
    if unknown := [name for name in names if name not in benches]:
        raise SystemExit(f"unknown benches: {', '.join(unknown)}; there are {', '.join(benches)}")
    if unknown := [peer for peer in options.peers.split(",") if peer not in ("all", "none", *PEERS)]:
        raise SystemExit(f"unknown peers: {', '.join(unknown)}; there are {', '.join(PEERS)}")
    reports: dict[str, Report] = {}
    failed: dict[str, str] = {}
    commands: dict[str, str] = {}
    began = time.monotonic()
    for name in names:
        words = plan["small" if options.small else "run"].get(name, "").split()
        parser = argparse.ArgumentParser(prog=name)
        benches[name].arguments(parser)
        if options.rounds and "--rounds" in words:
            words[words.index("--rounds") + 1] = str(options.rounds)
        if chosen := [peer for peer in plan["peers"].get(name, ()) if {"all", peer} & set(options.peers.split(","))]:
            words += ["--against", ",".join(chosen)]
        commands[name] = " ".join([name, *words])
        if options.dir:
            words += ["--dir", str(options.dir)]
        say(f"\n== {name} {' '.join(words)}")
        try:
            reports[name] = benches[name].run(parser.parse_args(words), say)
        except (Exception, SystemExit) as error:  # one bench that cannot measure does not end the others
            failed[name] = f"{type(error).__name__}: {str(error).splitlines()[0] if str(error) else ''}"
            say(f"{name} failed: {failed[name]}")
        else:
            say(targets(reports[name]) + reports[name].line)
        _write(options, plan, commands, reports, failed)
        say(f"\nwritten: {options.out} ({(time.monotonic() - began) / 60:.1f} minutes)")
    say(_overview("", plan["overview"], reports, failed))
    return 1 if failed else 0


def _write(
    options: argparse.Namespace,
    plan: dict[str, Any],
    commands: dict[str, str],
    reports: dict[str, Report],
    failed: dict[str, str],
) -> None:
    charts = options.charts or options.out.parent / options.out.stem
    charts.mkdir(parents=True, exist_ok=True)
    old = options.out.read_text() if options.out.exists() else ""
    sections, machines = _parts(_SECTION, old), Machines(old)
    for name, report in reports.items():
        text = [f"## {name}", "", _wrapped(plan["about"].get(name, "")), ""]
        if not report.comparisons:  # otherwise the opening tables are its summary
            text += [_wrapped(report.line), ""]
        for table in report.tables:
            text += [table.markdown(), ""]
        if legend := plan["legend"].get(name):
            text += [*(_wrapped(f"* {entry}", "  ") for entry in legend), ""]
        if report.chart is not None:
            file = charts / f"{name}.svg"
            draw(report.chart, file)
            text += [f"![{report.chart.title}]({file.relative_to(options.out.parent)})", ""]
        for paragraph in plan["bounds"].get(name, ()):
            text += [_wrapped(paragraph), ""]
        method = f"`python -m bench {commands[name]}`. {machines.measured_on(report.figures)}"
        sections[name] = "\n".join([*text, _wrapped(method)])
    for name, error in failed.items():
        sections[name] = f"## {name}\n\nThe bench failed: `{error}`"
    sections = {name: sections[name] for name in (*plan["run"], *commands) if name in sections}
    template = (_HERE / "benchmarks.md.in").read_text()
    overview = _overview(old, plan["overview"], reports, failed)
    body = "\n\n".join([*sections.values(), machines.section(sections.values())])
    page = template.replace("{{overview}}", overview).replace("{{sections}}", body)
    options.out.write_text(page)
    if options.readme:
        options.readme.write_text(with_speed(options.readme.read_text(), page, plan["readme_rows"]))
    if options.figures:
        everything = {name: as_dict(name, report) for name, report in reports.items()}
        options.figures.write_text(json.dumps({"figures": everything, "failed": failed}, indent=2, default=str) + "\n")


def _parts(pattern: re.Pattern[str], text: str) -> dict[str, str]:
    """The part of *text* for each bench, by the bench's name."""
    return {found[1]: found[0].rstrip() for found in pattern.finditer(text)}


def _overview(page: str, order: Sequence[str], reports: dict[str, Report], failed: Collection[str]) -> str:
    """The tables of equal work and of more work. A bench that has not run keeps its rows from *page*."""
    equal, _, more = page.partition(f"| {_MORE} |")
    tables: dict[str, list[str]] = {_EQUAL: [], _MORE: []}
    for name in order:
        if name in reports:
            for one in reports[name].comparisons:
                tables[_EQUAL if one.is_equal_work else _MORE].append(_row(name, one))
        elif name not in failed:
            for head, old in ((_EQUAL, equal), (_MORE, more)):
                tables[head] += [found[0] for found in _ROW.finditer(old) if found[1] == name]
    return "\n\n".join("\n".join([f"| {head} {_COLUMNS}", *found]) for head, found in tables.items() if found)


def _row(name: str, one: Comparison) -> str:
    digits = 2 if one.speed.median < 2 else 1
    speed = f"**{one.speed.median:.{digits}f} x** ({one.speed.low:.{digits}f} to {one.speed.high:.{digits}f})"
    return f"| [{one.what}](#{name}) | {one.ours} | {one.other} | {one.theirs} | {speed} |"


def _wrapped(text: str, indent: str = "") -> str:
    return textwrap.fill(text, 118, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)

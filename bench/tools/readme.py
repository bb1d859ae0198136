"""Writes the README's figures from the benchmarks' page: a table of speeds and costs, and the idle cost.

A job's cost is the cores divided by the rate, less the time that its handler computes. A time counts as it is.

Always true: the figures alone decide whether a row counts as level, and the worst row is in the table whether
or not suite.toml has chosen it.
"""

import re
import textwrap
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from bench.tools.machines_section import Machines

BEGIN: Final = "<!-- bench: begin -->"
END: Final = "<!-- bench: end -->"
_OVERVIEW_ROW: Final = re.compile(
    r"^\| \[(?P<title>[^]]+)\]\(#(?P<bench>[a-z]+)\) \| (?P<ours>[^|]+) \| (?P<other>[^|]+) \| [^|]+ \| "
    r"\*\*(?P<speed>[\d.]+) x\*\* \((?P<low>[\d.]+) to (?P<high>[\d.]+)\) \|$",
    re.MULTILINE,
)
_CELERY_RESULTS: Final = re.compile(r"^\| tasks a second, with results +\| +([\d,.]+) \| +([\d,.]+) \|", re.MULTILINE)
_COMPUTING: Final = re.compile(r"^\| Jobs that compute for .*\n(?:\| +\|.*\n)+", re.MULTILINE)
_COMPUTES_MS: Final = re.compile(r"compute for (\d+) ms")
_WITHOUT_COST: Final = ("A mix of", "Jobs that make")  # the page does not say how long their handlers compute
_IDLE: Final = re.compile(r"^idle: (a supervisor [^(]+)\(", re.MULTILINE)
_INTRODUCTION: Final = (
    "The [benchmarks](docs/reference/benchmarks.md) ran on one small machine. "
    "Above 1, pg-supervisor is faster. *Level* means that each side won some rounds. The last row is its worst. "
    "*Cost* is the milliseconds that it adds to a job on one core, including the job's HTTP call or insert. "
    "Unlike Celery (on Redis), pgqueuer and graphile-worker, it keeps finished jobs."
)


class Speed(NamedTuple):
    """How many times as fast as the queue *other* pg-supervisor does the work *title*, and its cost for a job."""

    title: str
    other: str
    ratio: str
    cost_ms: float | None
    is_level: bool = False


def with_speed(readme: str, page: str, phrases: Mapping[str, str]) -> str:
    """*readme* with a summary of *page* between its marks. *phrases* has the words for the chosen rows, by title."""
    before, began, rest = readme.partition(BEGIN)
    _, ended, after = rest.partition(END)
    if not (began and ended):
        raise SystemExit(f"--readme: the file has no marks {BEGIN} and {END}")
    parts = [_filled(_INTRODUCTION), _table(speeds(page), phrases)]
    if idle := _IDLE.search(page):
        parts.append(_filled(f"When idle, {' '.join(idle[1].split())}."))
    return before + "\n\n".join([BEGIN, *parts, END]) + after


def speeds(page: str) -> list[Speed]:
    """The rows of the overview of *page*, and two results that only its sections have."""
    overview = [
        Speed(
            row["title"], row["other"], row["speed"], _cost_ms(page, row["bench"], row["title"], row["ours"]),
            float(row["low"]) <= 1 <= float(row["high"]),
        )
        for row in _OVERVIEW_ROW.finditer(page)
    ]  # fmt: skip
    return [*overview, *_from_sections(page)]


def _from_sections(page: str) -> Iterator[Speed]:
    if results := _CELERY_RESULTS.search(page):
        title, ratio = "Celery tasks with results", _number(results[1]) / _number(results[2])
        yield Speed(title, "Celery on Redis", f"{ratio:.2f}", _cost_ms(page, "celery", title, f"{results[1]}/s"))
    if computing := _COMPUTING.search(page):
        rows = [[cell.strip() for cell in line.split("|")[2:]] for line in computing[0].splitlines()]
        bursts = {queue: _number(burst) for queue, _, _, burst, *_ in rows if burst.strip("-")}
        ours = bursts.pop("pg-supervisor")
        if others := [queue for queue in bursts if re.fullmatch(r"\S+ [\d.]+", queue)]:  # a name and its release
            best = max(others, key=bursts.__getitem__)
            cost_ms = _cost_ms(page, "ordinary", computing[0], f"{ours}/s")
            yield Speed("First burst of jobs that compute", best.split()[0], f"{ours / bursts[best]:.2f}", cost_ms)


def _cost_ms(page: str, bench: str, title: str, result: str) -> float | None:
    """The cost of a job by its *result*, a rate or a time, or None if *page* lacks a figure for that."""
    if result.endswith(" ms"):
        return _number(result.removesuffix(" ms"))
    cores = Machines(page).cores(page.partition(f"\n## {bench}\n")[2].partition("\n## ")[0])
    if cores is None or title.startswith(_WITHOUT_COST):
        return None
    computes = _COMPUTES_MS.search(title)
    return 1000 * cores / _number(result.removesuffix("/s")) - (int(computes[1]) if computes else 0)


def _table(rows: list[Speed], phrases: Mapping[str, str]) -> str:
    ordered = sorted(rows, key=lambda row: -float(row.ratio))
    lines = [
        f"| {phrases.get(row.title, row.title)} | {_spelled(row.other)} | {row.ratio}x{' (level)' * row.is_level} | "
        f"{'-' if row.cost_ms is None else _two_digits(row.cost_ms)} |"
        for row in ordered
        if row.title in phrases or row is ordered[-1]
    ]
    return "\n".join(["| Work | Compared with | Speed | Cost, ms |", "|---|---|---:|---:|", *lines])


def _spelled(queue: str) -> str:
    return {"celery": "Celery", "Celery on Redis": "Celery", "dramatiq": "Dramatiq"}.get(queue, queue)


def _two_digits(value: float) -> str:
    return f"{value:.0f}" if value >= 9.95 else f"{value:#.2g}"


def _number(text: str) -> float:
    return float(text.replace(",", ""))


def _filled(text: str) -> str:
    return textwrap.fill(text, 118, break_long_words=False, break_on_hyphens=False)

"""Writes the README's figures from the benchmarks' page: a table of relative speeds, and the idle cost.

Always true: the figures alone decide whether a row counts as level, and the worst row is in the table whether
or not suite.toml has chosen it.
"""

import re
import textwrap
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

BEGIN: Final = "<!-- bench: begin -->"
END: Final = "<!-- bench: end -->"
_OVERVIEW_ROW: Final = re.compile(
    r"^\| \[(?P<title>[^]]+)\]\(#[a-z]+\) \| [^|]+ \| (?P<other>[^|]+) \| [^|]+ \| "
    r"\*\*(?P<speed>[\d.]+) x\*\* \((?P<low>[\d.]+) to (?P<high>[\d.]+)\) \|$",
    re.MULTILINE,
)
_CELERY_RESULTS: Final = re.compile(r"^\| tasks a second, with results +\| +([\d,.]+) \| +([\d,.]+) \|", re.MULTILINE)
_COMPUTING: Final = re.compile(r"^\| Jobs that compute for .*\n(?:\| +\|.*\n)+", re.MULTILINE)
_IDLE: Final = re.compile(r"^idle: (a supervisor [^(]+)\(", re.MULTILINE)
_INTRODUCTION: Final = (
    "The [benchmarks](docs/reference/benchmarks.md) compare pg-supervisor with other queues on one small machine. "
    "Above 1, it is faster. *Level* means that each side won some rounds. The last row is its worst result."
)


class Speed(NamedTuple):
    """How many times as fast as the queue *other* pg-supervisor does the work *title*."""

    title: str
    other: str
    ratio: str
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
        Speed(row["title"], row["other"], row["speed"], float(row["low"]) <= 1 <= float(row["high"]))
        for row in _OVERVIEW_ROW.finditer(page)
    ]
    return [*overview, *_from_sections(page)]


def _from_sections(page: str) -> Iterator[Speed]:
    if results := _CELERY_RESULTS.search(page):
        yield Speed("Celery tasks with results", "Celery on Redis", f"{_number(results[1]) / _number(results[2]):.2f}")
    if computing := _COMPUTING.search(page):
        rows = [[cell.strip() for cell in line.split("|")[2:]] for line in computing[0].splitlines()]
        bursts = {queue: _number(burst) for queue, _, _, burst, *_ in rows if burst.strip("-")}
        ours = bursts.pop("pg-supervisor")
        if others := [queue for queue in bursts if re.fullmatch(r"\S+ [\d.]+", queue)]:  # a name and its release
            best = max(others, key=bursts.__getitem__)
            yield Speed("First burst of jobs that compute", best.split()[0], f"{ours / bursts[best]:.2f}")


def _table(rows: list[Speed], phrases: Mapping[str, str]) -> str:
    ordered = sorted(rows, key=lambda row: -float(row.ratio))
    lines = [
        f"| {phrases.get(row.title, row.title)} | {row.other} | {row.ratio}x{' (level)' * row.is_level} |"
        for row in ordered
        if row.title in phrases or row is ordered[-1]
    ]
    return "\n".join(["| Work | Compared with | Speed |", "|---|---|---:|", *lines])


def _number(text: str) -> float:
    return float(text.replace(",", ""))


def _filled(text: str) -> str:
    return textwrap.fill(text, 118, break_long_words=False, break_on_hyphens=False)

"""Writes the README's figures from the benchmarks' page: speed at equal work, exactly-once writes, and idle cost.

Always true: the figures alone decide whether a row counts as faster, level or slower, and the worst row of equal work
is named whether or not suite.toml has chosen it.
"""

import re
import textwrap
from collections.abc import Mapping, Sequence
from typing import Final

from bench.tools.report import EXACTLY_ONCE

BEGIN: Final = "<!-- bench: begin -->"
END: Final = "<!-- bench: end -->"
_ROW: Final = re.compile(
    r"^\| \[(?P<title>[^]]+)\]\(#[a-z]+\) \| [^|]+ \| (?P<other>[^|]+) \| [^|]+ \| "
    r"\*\*(?P<speed>[\d.]+) x\*\* \((?P<low>[\d.]+) to (?P<high>[\d.]+)\) \|$",
    re.MULTILINE,
)
_IDLE: Final = re.compile(r"^idle: (a supervisor [^(]+)\(", re.MULTILINE)
_INTRODUCTION: Final = (
    "The [benchmarks](docs/reference/benchmarks.md) give pg-supervisor and other queues equal work, on one small "
    "machine. *Level* means that each side won some rounds."
)


def with_speed(readme: str, page: str, phrases: Mapping[str, str]) -> str:
    """*readme* with a summary of *page* between its marks. *phrases* has the words for the chosen rows, by title."""
    before, began, rest = readme.partition(BEGIN)
    _, ended, after = rest.partition(END)
    if not (began and ended):
        raise SystemExit(f"--readme: the file has no marks {BEGIN} and {END}")
    rows = list(_ROW.finditer(page))
    once = [row for row in rows if row["title"].startswith(EXACTLY_ONCE)]
    paragraphs = [_equal_work([row for row in rows if row not in once], phrases), _exactly_once(once, phrases)]
    if idle := _IDLE.search(page):
        paragraphs.append(f"When idle, {' '.join(idle[1].split())}.")
    filled = (textwrap.fill(one, 118, break_long_words=False, break_on_hyphens=False) for one in paragraphs if one)
    return before + "\n\n".join([BEGIN, *filled, END]) + after


def _equal_work(rows: Sequence[re.Match[str]], phrases: Mapping[str, str]) -> str:
    worst = min(rows, key=lambda row: float(row["speed"]), default=None)
    chosen = [row for row in rows if row["title"] in phrases and row is not worst]
    sentences = [_INTRODUCTION] + [
        f"pg-supervisor is **{verdict}** for {_listed(named)}."
        for verdict in ("faster", "level", "slower")
        if (named := [_named(row, phrases) for row in chosen if _verdict(row) == verdict])
    ]
    if worst:
        sentences.append(f"Its worst result is for {_named(worst, phrases)}.")
    return " ".join(sentences)


def _exactly_once(rows: Sequence[re.Match[str]], phrases: Mapping[str, str]) -> str:
    named = [f"{row['speed']}x {row['other']} {phrases[row['title']]}" for row in rows if row["title"] in phrases]
    if not named:
        return ""
    return (
        "An exactly-once transaction commits a job's writes together with the job, which the other queues do not do. "
        f"With it, single inserts run at {_listed(named)}."
    )


def _verdict(row: re.Match[str]) -> str:
    """As on the page, there is no clear difference if the range of the rounds includes 1."""
    if float(row["low"]) > 1:
        return "faster"
    return "slower" if float(row["high"]) < 1 else "level"


def _named(row: re.Match[str], phrases: Mapping[str, str]) -> str:
    title = row["title"]
    words = phrases.get(title, f'"{title}"')
    return f"{words} ({row['speed']}x {row['other']})"


def _listed(items: Sequence[str]) -> str:
    return " and ".join(filter(None, [", ".join(items[:-1]), items[-1]]))

"""Writes the README's paragraph on speed from the opening table of the benchmarks' page.

Always true: the figures alone decide whether a row counts as faster, level or slower, and the worst ordinary row is
named whether or not suite.toml has chosen it.
"""

import re
import textwrap
from collections.abc import Mapping
from typing import Final

BEGIN: Final = "<!-- bench: begin -->"
END: Final = "<!-- bench: end -->"
_ROW: Final = re.compile(
    r"^\| \[(?P<title>[^]]+)\]\(#(?P<bench>[a-z]+)\) \| [^|]+ \| (?P<other>[^|]+) \| [^|]+ \| "
    r"\*\*(?P<speed>[\d.]+) x\*\* \((?P<low>[\d.]+) to (?P<high>[\d.]+)\) \|$",
    re.MULTILINE,
)
_INTRODUCTION: Final = (
    "The [benchmarks](docs/reference/benchmarks.md) compare pg-supervisor's speed with the fastest queue that we "
    "measured for each workload, on one small machine. Django tasks and workflows had only one competitor each. "
    "*Level* means that each side won some rounds."
)


def with_speed(readme: str, page: str, phrases: Mapping[str, str]) -> str:
    """*readme* with a summary of *page* between its marks. *phrases* has the words for each chosen row, by title."""
    before, began, rest = readme.partition(BEGIN)
    _, ended, after = rest.partition(END)
    if not (began and ended):
        raise SystemExit(f"--readme: the file has no marks {BEGIN} and {END}")
    paragraph = textwrap.fill(_summary(page, phrases), 118, break_long_words=False, break_on_hyphens=False)
    return f"{before}{BEGIN}\n\n{paragraph}\n\n{END}{after}"


def _summary(page: str, phrases: Mapping[str, str]) -> str:
    rows = list(_ROW.finditer(page))
    ordinary = [row for row in rows if row["bench"] == "ordinary"]
    worst = min(ordinary, key=lambda row: float(row["speed"]), default=None)
    chosen = [row for row in rows if row["title"] in phrases and row is not worst]
    sentences = [_INTRODUCTION]
    for verdict in ("faster", "level", "slower"):
        if named := [_named(row, phrases) for row in chosen if _verdict(row) == verdict]:
            listed = " and ".join(filter(None, [", ".join(named[:-1]), named[-1]]))
            sentences.append(f"It is **{verdict}** for {listed}.")
    if worst:
        sentences.append(f"Its worst ordinary workload is {_named(worst, phrases)}.")
    return " ".join(sentences)


def _verdict(row: re.Match[str]) -> str:
    """As on the page, there is no clear difference if the range of the rounds includes 1."""
    if float(row["low"]) > 1:
        return "faster"
    return "slower" if float(row["high"]) < 1 else "level"


def _named(row: re.Match[str], phrases: Mapping[str, str]) -> str:
    title = row["title"]
    return f"{phrases.get(title, title[0].lower() + title[1:])} ({row['speed']}x {row['other']})"

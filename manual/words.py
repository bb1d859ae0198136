"""Counts the manual, and says how long it may be. A word is whatever stands between white space, as for `wc -w`."""

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

from manual.pages import DOCS, INDEX, README, written

#: What a new user reads until a job is tested and deployed.
WAY: Final = (README, *(DOCS / f"{name}.md" for name in ("tutorial", "install", "testing", "containers")))


class Length(NamedTuple):
    """How long something is, and how long it may be."""

    what: str
    now: int
    most: int


def words(pages: Iterable[Path]) -> int:
    """The words of *pages* together."""
    return sum(len(page.read_text(encoding="utf-8").split()) for page in pages)


def lengths() -> list[Length]:
    """Everything that has a limit."""
    terms = re.findall(r"(?m)^\| (?!word \|)", (DOCS / "glossary.md").read_text(encoding="utf-8"))
    return [
        Length("words in all written pages", words(written()), 45_000),
        Length(f"words on the way to a deployed job ({', '.join(page.stem for page in WAY)})", words(WAY), 5_000),
        Length("words in the README", words([README]), 900),
        Length("words in the list of all pages", words([INDEX]), 420),
        Length("terms in the glossary", len(terms), 20),
    ]


def report() -> str:
    """The words of each written page, the longest first, and then all lengths with their limits."""
    pages = sorted(((words([page]), page.name) for page in written()), reverse=True)
    lines = [f"{count:7,} {name}" for count, name in pages]
    return "\n".join([*lines, "", *(f"{one.now:7,} {one.what}; at most {one.most:,}" for one in lengths())])

"""The last section of the benchmark page, which describes each machine once. The other sections name it by a number."""

import itertools
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

_ENTRY: Final = re.compile(r"^\* Machine (\d+): (.*)$", re.MULTILINE)
_USE: Final = re.compile(r"on\s+\[machine\s+(\d+)\]")
_CORES: Final = re.compile(r"\bcores (\d+)")
_OF_THE_RUN: Final = ("load_1min", "fdatasync_ms")


class Machines:
    """The machines that *page* lists, and those of new measurements."""

    def __init__(self, page: str) -> None:
        self._numbers: dict[str, int] = {text: int(number) for number, text in _ENTRY.findall(page)}

    def measured_on(self, figures: Mapping[str, Any]) -> str:
        """The sentence that ends the section of a report with these *figures*. scripts/release.py reads it."""
        facts = {**figures.get("machine", {}), **figures.get("postgresql", {})}
        release = facts.pop("release", "unknown")
        facts.pop("commit", None)  # a rebase can destroy it
        of_run = "".join(f", {key} {facts.pop(key)}" for key in _OF_THE_RUN if key in facts)
        unused = next(number for number in itertools.count(1) if number not in self._numbers.values())
        number = self._numbers.setdefault(", ".join(f"{key} {value}" for key, value in facts.items()), unused)
        return f"Measured with release {release} on [machine {number}](#machines){of_run}."

    def cores(self, section: str) -> int | None:
        """The cores of the machine on which *section* was measured, or None if the page does not give them."""
        used = {int(number) for number in _USE.findall(section)}
        found = _CORES.search(" ".join(text for text, number in self._numbers.items() if number in used))
        return int(found[1]) if found else None

    def section(self, others: Iterable[str]) -> str:
        """The list of the machines that the *others* name."""
        used = {int(number) for text in others for number in _USE.findall(text)}
        entries = sorted((number, text) for text, number in self._numbers.items() if number in used)
        return "\n".join(["## Machines", "", *(f"* Machine {number}: {text}" for number, text in entries)])

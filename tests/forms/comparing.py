"""Compares what happened to the cells on two releases, and judges the differences by differences.py."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from tests.forms.cells import Cell
from tests.forms.differences import LISTED, Listed
from tests.forms.observing import groups_of, observe


@dataclass(frozen=True)
class Difference:
    """The aspects of a cell that differ, each with its old and its new value. *listed* is None if it is unexplained."""

    cell: Cell
    aspects: dict[str, tuple[object, object]]
    listed: Listed | None

    def __str__(self):
        lines = (f"    {name}: {old}\n    {' ' * len(name)}> {new}" for name, (old, new) in self.aspects.items())
        return "\n".join([self.cell.name, *lines])


def observe_all(server, roots, cells, at_once=2):
    """For each release in the directories *roots*, what happens to each of the *cells*."""
    with ThreadPoolExecutor(at_once) as pool:
        runs = [[pool.submit(observe, server, root, group) for group in groups_of(cells)] for root in roots]
        return [{module: seen for run in groups for module, seen in run.result().items()} for groups in runs]


def differences(cells, old, new, listed=LISTED):
    """The cells whose observations *old* are not the same as *new*."""
    found = []
    for cell in cells:
        before, after = old[cell.module], new[cell.module]
        pairs = {name: (before.get(name), after.get(name)) for name in sorted(before.keys() | after.keys())}
        if aspects := {name: pair for name, pair in pairs.items() if pair[0] != pair[1]}:
            entries = (entry for entry in listed if entry.explains(cell, aspects))
            found.append(Difference(cell, aspects, next(entries, None)))
    return found


def needless_entries(found, listed=LISTED):
    """The entries that explain none of the differences *found* in the whole table."""
    used = {difference.listed for difference in found}
    return [entry for entry in listed if entry not in used]

"""Run the table of forms on the last release and on this tree, and print each difference.

    python -m tests.forms                                    (make forms)
    python -m tests.forms --only 'Celery task' singledispatch
    python -m tests.forms --old 0.8.0 --new 0.9.0

The exit code is 1 if a difference is not listed in differences.py, or if an entry there has become needless.
"""

import argparse
import sys
import time
from collections import Counter

from tests.forms.cells import all_cells
from tests.forms.comparing import differences, needless_entries, observe_all
from tests.forms.differences import LISTED
from tests.support.servers import Servers
from tests.support.service import ROOT
from tests.upgrade import releases


def main():
    words = argparse.ArgumentParser(
        prog="python -m tests.forms", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    words.add_argument("--old", default=releases.PUBLISHED, help="the release that supplies the expected values")
    words.add_argument("--new", help="a release or commit in place of this tree; no difference is then listed")
    words.add_argument("--only", nargs="+", default=[], help="only the cells whose names contain all of these texts")
    words.add_argument("--listed", action="store_true", help="also print each listed difference")
    words.add_argument("--source", action="store_true", help="print the source of the cells, and run nothing")
    asked = words.parse_args()
    cells = [cell for cell in all_cells() if all(text in cell.name for text in asked.only)]
    if not cells:
        words.error(f"no cell has all of {asked.only} in its name")
    if asked.source:
        print(*(f"# {cell.name}\n{cell.source}" for cell in cells), sep="\n")
        return 0

    roots = [releases.of(asked.new).root if asked.new else ROOT, releases.of(asked.old).root]
    servers, began = Servers(), time.monotonic()
    try:
        new, old = observe_all(servers.get("18"), roots, cells)
    finally:
        servers.close()

    listed = LISTED if (asked.old, asked.new) == (releases.PUBLISHED, None) else ()
    found = differences(cells, old, new, listed)
    failures = report(found, [] if asked.only else needless_entries(found, listed), asked.listed)
    called = sum("calls" in seen for seen in old.values())
    print(f"{len(cells)} cells, of which {asked.old} has called {called}; {len(found)} differ\n")
    print(f"{failures} failures in {time.monotonic() - began:.0f} s")
    return 1 if failures else 0


def report(found, needless, prints_listed):
    """Print the differences, and return the number of failures."""
    for difference in found:
        if difference.listed is None or prints_listed:
            print(f"{'listed' if difference.listed else 'NOT LISTED'}: {difference}")
    for entry, count in Counter(difference.listed for difference in found if difference.listed).items():
        print(f"listed, {count} cells: {entry.reason}")
    for entry in needless:
        print(f"NEEDLESS: {entry.reason}")
    return sum(difference.listed is None for difference in found) + len(needless)


if __name__ == "__main__":
    sys.exit(main())

"""Prints the lowest release of each direct dependency that pyproject.toml allows, as constraints for pip.

    python scripts/lowest.py dashboard,embedded > lowest.txt

Elsewhere: what is done with them (lowest.sh); which requirements there are (requirements.py).
"""

import re
import sys

from requirements import PROJECT, of_extras

BOUND = re.compile(r"([\w.-]+)(?:\[[\w,]+\])?>=([\w.]+)(?:;.*)?")


def lowest(requirement: str) -> str:
    """The constraint for one requirement."""
    found = BOUND.fullmatch(requirement)
    if found is None:
        sys.exit(f"{requirement!r} names no lowest release: write it as name>=release")
    return f"{found[1]}=={found[2]}"


if __name__ == "__main__":
    print(*dict.fromkeys(map(lowest, PROJECT["dependencies"] + of_extras(",".join(sys.argv[1:])))), sep="\n")

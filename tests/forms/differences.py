"""The cells in which this tree may differ from the last release, each with the reason.

List a difference only if no correct program can be worse off: the old result was wrong, the old release refused the
form, or only an addition shows. Otherwise fix the code. After a release, delete all entries.
"""

import re
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True)
class Listed:
    """Cells whose names match the regular expression *cells* may differ in these *aspects* only."""

    cells: str
    aspects: str
    reason: str

    def explains(self, cell, aspects):
        return re.search(self.cells, cell.name) is not None and set(aspects) <= set(self.aspects.split())


LISTED: Final[tuple[Listed, ...]] = (
    Listed("argument Json = |LiteralString", "refused check run result jobs calls", "0.11.0 refused these types"),
    Listed(r"result (Iterator|Collection)\[int\] = ", "check", "these have no JSON form, which only a run reported"),
    Listed(
        r"^compensation of a child: passing note\(__name__, 'headers', job\(\)\.headers\) ",
        "calls",
        "an added header names the root job",
    ),
)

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
    Listed(
        r"^(child job|compensation of a child): .*( date\(2030, 1, 2\)}|Flight = Upgraded\(.*)$",
        "calls jobs result",
        "The workflow got a string for a date, or lost the fields of a subclass. The child job is now dead.",
    ),
    Listed(
        r"^step of a handler: function with .*LocalProxy",
        "calls",
        "Inferred replay evaluated a lazy default.",
    ),
    Listed(
        r"^(async )?compensation( of a child)?: partial\(",
        "refused",
        "On Python 3.15, the last release refuses a partial with AttributeError instead of InvalidHandler.",
    ),
)

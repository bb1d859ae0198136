"""The cells in which this tree may differ from an earlier release, each with the reason.

List a difference only if no correct program can be worse off: the old result was wrong, the old release refused the
form, or only an addition shows. Otherwise fix the code. After a release, delete the entries of the oldest one.
"""

import re
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True)
class Listed:
    """Cells whose names match the regular expression *cells* may differ from *release*, in these *aspects* only."""

    release: str
    cells: str
    aspects: str
    reason: str

    def explains(self, cell, aspects):
        return re.search(self.cells, cell.name) is not None and set(aspects) <= set(self.aspects.split())


_LAZY_DEFAULT: Final = r"^(batch|.*hook|.*task.*): .* = (LocalProxy|SimpleLazyObject)\("
_ITERATOR_DEFAULT: Final = r"^(.*handler|child job|.*task.*): .*extra: .*(iter\(|for n in)"
_STORED_RESULT: Final = r"^((.*handler|batch|child job): result|compensation of a child: argument) "
_ALL: Final = "refused check run jobs result calls"

LISTED: Final = (
    *(
        entry
        for release in ("0.8.0", "0.9.0")
        for entry in (
            Listed(release, _LAZY_DEFAULT, "calls", "reading the signature evaluated a lazy default"),
            Listed(release, _ITERATOR_DEFAULT, "calls", "reading the signature used up an iterator among the defaults"),
            Listed(release, r"task.*: .* = current_app", _ALL, "a proxy as a task's default stopped the supervisor"),
        )
    ),
    Listed(
        "0.8.0",
        r"Django task: function with \(\*, |Django task called by keyword: .*/|Django task.*: function .*job: Job",
        "check",
        "`check` missed a call that does not fit its task. The job fails on both releases",
    ),
    Listed(
        "0.8.0",
        _STORED_RESULT + r"(list\[int\] = rows\(\)\.scalars\(\)|list\[tuple\[int, str\]\] = rows\(\)|Page = .*)$",
        "result calls",
        "a result lost some or all of its rows",
    ),
    Listed(
        "0.8.0",
        r"Django task.*: passing note\(.* from \(timeout",
        "calls",
        "since 0.9.0, `job.headers` also has the marks of a task's declared timeouts",
    ),
    Listed(
        "0.9.0",
        _STORED_RESULT + r"Iterable\[int\] = rows\(\)\.scalars\(\)$",
        "jobs result calls",
        "the rows of a query were refused as an Iterable. They are stored again, as in 0.8.0",
    ),
    Listed(
        "0.9.0",
        r"^compensation of a child: argument Flight \| Hotel to ",
        "jobs calls",
        "a union was passed by keyword, which broke `singledispatch`. It is passed by position again, as in 0.8.0",
    ),
    Listed(
        "0.9.0",
        r"Django task.*: passing to_\w+\(headers=.* timeout=60\) from \(timeout",
        "calls",
        "a mark that was passed on removed the new job's timeout. That timeout holds again, as in 0.8.0",
    ),
)

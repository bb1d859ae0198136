"""The id of a Django task's result, such as `7-9f2c41d07be3a85c6d10e4b2`, or `eu:7-...` in another database.

The random part keeps the holder of one id from guessing others. A task that was enqueued by name, by a schedule or by
a release before 0.11 has none.
"""

import re
from typing import Final, NamedTuple

_FORM: Final = re.compile(r"(?:(.*):)?([0-9]{1,19})(?:-([0-9a-f]{24}))?", re.DOTALL)
SECRET_BYTES: Final = 12


class ResultId(NamedTuple):
    """The parts of an id. *database* is an alias of Django."""

    database: str | None
    job_id: int
    secret: str | None

    @classmethod
    def parse(cls, text: object) -> ResultId | None:
        """The parts of *text*, or None if it is no such id."""
        match = _FORM.fullmatch(str(text))
        return cls(match[1], int(match[2]), match[3]) if match and 0 < int(match[2]) < 2**63 else None

    def __str__(self) -> str:
        in_database = str(self.job_id) if self.secret is None else f"{self.job_id}-{self.secret}"
        return in_database if self.database is None else f"{self.database}:{in_database}"


def job_id_of(result_id: str) -> int:
    """The job of a result. Raises ValueError."""
    if (parts := ResultId.parse(result_id)) is None:
        raise ValueError(f"{result_id!r} is not the id of a job or of a task's result")
    return parts.job_id

"""Adds the jobs of hanging_handlers.py, and knows the lines at which they hang."""

import re
from pathlib import Path
from typing import Any

from supervisor import JobStack, job_stack
from supervisor import enqueue as enqueue_job
from tests.support.database import Database
from tests.support.waiting import wait_until

HANDLERS = "tests.features.stacks.hanging_handlers"
SOURCE = Path(__file__).with_name("hanging_handlers.py")
LINES = {
    found[1]: number
    for number, text in enumerate(SOURCE.read_text().splitlines(), 1)
    if (found := re.search(r"# at: (\w+)", text))
}


class Hangs:
    """Adds jobs that hang."""

    def __init__(self, db: Database, directory: Path) -> None:
        self.conn = db.connect()
        self._directory = directory
        self._count = 0

    def add(self, kind: str, place: str, more: dict[str, Any] | None = None, **options: Any) -> int:
        """Add a job, and wait wait_until it is at *place*."""
        self._count += 1
        note = self._directory / f"reached-{self._count}"
        payload = {"place": place, "note": str(note), **(more or {})}
        added = enqueue_job(self.conn, f"hang.{kind}", payload, **options)
        wait_until(note.exists, 30, f"hang.{kind} is at {place}")
        return added.id

    def stack(self, job_id: int) -> JobStack:
        found = job_stack(self.conn, job_id, timeout=30)
        assert found is not None
        return found

    def is_at(self, job_id: int, place: str) -> JobStack:
        """The job notes a place just before it gets there, so the first answer may be too early."""
        found = self.stack(job_id)
        if lines(found)[-1:] != [LINES[place]]:
            found = self.stack(job_id)
        assert lines(found)[-1:] == [LINES[place]], found
        assert set(lines(found)) & set(LINES.values()) == {LINES[place]}, found
        return found


def lines(found: JobStack) -> list[int]:
    return [one.at.line for one in found.stacks if one.at.file == str(SOURCE)]

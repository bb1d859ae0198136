"""The commands that the manual gives for a restore."""

from datetime import datetime

from tests.support.pages import examples

_EXAMPLE_TIME, EXAMPLE_IDS = "2026-01-31T09:00:00Z", "41 42"


def commands_of_manual(*, lost_at: datetime | None = None, ids: list[int] | None = None) -> list[str]:
    """The commands of docs/postgresql.md, with these values in place of its examples."""
    blocks = examples("postgresql.md", __file__)
    return [fill(line, lost_at, ids) for block in blocks for line in block.code.splitlines()]


def fill(line: str, lost_at: datetime | None, ids: list[int] | None) -> str:
    line = line.replace(_EXAMPLE_TIME, lost_at.isoformat()) if lost_at else line
    return line.replace(EXAMPLE_IDS, " ".join(map(str, ids))) if ids else line

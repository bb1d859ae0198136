"""The job of the bench `isolated`. It imports no queue, so that RQ can run it too."""

import time
from pathlib import Path
from typing import Final

KIND: Final = "bench.isolated"
REUSING_KIND: Final = "bench.reusing"
_DEADLINE_S: Final = 600.0


def note_start(notes: str) -> None:
    """Append the present time to the file *notes*."""
    with Path(notes).open("a") as file:
        file.write(f"{time.monotonic()}\n")


def starts(notes: Path, count: int) -> list[float]:
    """Wait until *count* jobs have noted their starts, and return the times."""
    deadline = time.monotonic() + _DEADLINE_S
    while time.monotonic() < deadline:
        time.sleep(0.05)
        if notes.exists() and len(found := notes.read_text().split()) >= count:
            return [float(one) for one in found]
    raise RuntimeError(f"fewer than {count} jobs have noted {notes.name!r} within {_DEADLINE_S:g} s")

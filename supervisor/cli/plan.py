"""The file of `--plan`: the ids that a dry run has shown, one on each line. The change then reaches no others."""

from collections.abc import Iterable
from pathlib import Path

from supervisor.cli.error_report import wrong_use


def write(path: str, ids: Iterable[int]) -> None:
    """Write *ids*. The file appears whole or not at all."""
    draft = Path(f"{path}.new")
    try:
        draft.write_text("".join(f"{one}\n" for one in ids), encoding="ascii")
        draft.replace(path)
    except OSError as error:
        raise wrong_use("--plan", f"{path} cannot be written: {error.strerror}") from None


def read(path: str) -> frozenset[int]:
    """Read what `write` has written."""
    try:
        lines = Path(path).read_bytes().splitlines()
    except OSError as error:
        raise wrong_use("--plan", f"{path} cannot be read: {error.strerror}. Make it with --dry-run") from None
    for number, line in enumerate(lines, 1):
        if not line.strip().isdigit() or len(line) > 30:
            raise wrong_use("--plan", f"{path} has no id in line {number}")
    return frozenset(map(int, lines))

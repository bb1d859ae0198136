"""The files that define the SQL functions, in the order in which they are installed.

    db/schema/functions/NNN_name.sql   the core, by number
    FEATURES                           each folder in the order of the list, and its files by name
    db/schema/functions/99N_name.sql   what only the last release needs, and the removal of replaced functions

Two kinds of file are not installed. They define blocks that are pasted into the functions (inline_blocks.py):

    db/schema/functions/seams.sql      {seam.name(...)}: the places where the core uses features
    inline.sql in any of the folders   {core.name(...)}, {needs.name(...)}, and so on

The order matters only for a function in `language sql`: the functions that it calls must already exist.

Always true: the files are only read. No package of a feature is imported.

Elsewhere: placeholders such as {schema} (core/db/statements.py); the installation (installing.py).
"""

from importlib.resources import files
from pathlib import Path
from typing import Final, cast

from supervisor.core.db.schema import inline_blocks

CORE: Final = "core/db/schema/functions"
FEATURES: Final = {
    "queue_limits": "core/features/queue_limits/sql",
    "keys": "core/features/keys/sql",
    "after": "core/features/after/sql",
    "deadlines": "core/features/deadlines/sql",
    "needs": "core/features/needs/sql",
    "paused_kinds": "core/features/paused_kinds/sql",
    "failure_handlers": "core/features/failure_handlers/sql",
    "causes": "core/features/causes/sql",
    "results": "core/features/results/sql",
    "cron": "core/features/cron/sql",
    "stacks": "core/features/stacks/sql",
    "job_logs": "core/features/job_logs/sql",
    "durable": "workflows/sql",
    "outbox": "outbox/sql",
    "celery": "celery/sql",
}
"""The folder of each feature that has SQL functions, below supervisor/."""

_AFTER_FEATURES: Final = "990"


def in_order() -> list[tuple[str, str]]:
    """The (name, text) of each file to install, with blocks pasted in. Features have names like `cron/timing`."""
    ordered, block_files = unexpanded()
    blocks: dict[str, inline_blocks.InlineBlock] = {}
    for owner, text in block_files.items():
        blocks |= inline_blocks.parse(owner, text)
    return [(name, inline_blocks.expand(text, blocks)) for name, text in ordered]


def unexpanded() -> tuple[list[tuple[str, str]], dict[str, str]]:
    """The files of `in_order` as they are written, and the text that defines the blocks of each owner."""
    core = read(CORE)
    block_files = {"seam": core.pop("seams"), "core": core.pop("inline")}
    ordered = [(name, text) for name, text in core.items() if name < _AFTER_FEATURES]
    for feature, folder in FEATURES.items():
        texts = read(folder)
        block_files[feature] = texts.pop("inline", "")
        ordered += [(f"{feature}/{name}", text) for name, text in texts.items()]
    ordered += [(name, text) for name, text in core.items() if name >= _AFTER_FEATURES]
    return ordered, block_files


def read(folder: str) -> dict[str, str]:
    """The text of each SQL file in *folder* below supervisor/, sorted by its name without the suffix."""
    paths = {entry.stem: entry for entry in path_of(folder).iterdir() if entry.suffix == ".sql"}
    return {name: paths[name].read_text(encoding="utf-8") for name in sorted(paths)}


def path_of(folder: str) -> Path:
    """Where *folder* below supervisor/ is installed."""
    # Avoid the name `supervisor` itself, which may resolve to supervisord's package (core/patches/namesake.py).
    return cast(Path, files("supervisor.core")).parent.joinpath(*folder.split("/"))

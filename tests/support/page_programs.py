"""Writes the named code blocks of a page to files, and gives them an environment to run in."""

import os
from pathlib import Path

from tests.support.pages import examples
from tests.support.service import ROOT

_TEST = str(ROOT / "tests/workflows/test_docs.py")


def blocks(page: str, place: Path) -> dict[str, str]:
    """The named blocks of *page* that workflows/test_docs.py tests. Those that are files are written to *place*."""
    found = {block.words[0]: block.code for block in examples(page, _TEST) if block.language != "text"}
    for name, text in found.items():
        if name.endswith(".py"):
            (place / name).write_text(text)
    return found


def environment(place: Path, **more: str) -> dict[str, str]:
    env = {name: value for name, value in os.environ.items() if not name.startswith(("SUPERVISOR_", "PYTEST"))}
    env["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"  # the reader has none of this project's plugins
    return {**env, "PYTHONPATH": f"{place}:{ROOT}", **more}

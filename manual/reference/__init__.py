"""The pages of the reference that are made from the source: python.py, commands.py and sql.py make one each."""

from collections.abc import Callable
from typing import Final

from manual.reference import commands, python, sql

PAGES: Final[dict[str, Callable[[], str]]] = {
    "api.md": python.document,
    "cli.md": commands.document,
    "sql.md": sql.document,
}

"""The pages of the reference that are made from the source: a module for each."""

from collections.abc import Callable
from typing import Final

from manual.reference import celery, commands, patches, python, sql

PAGES: Final[dict[str, Callable[[], str]]] = {
    "reference/api.md": python.document,
    "reference/celery-settings.md": celery.document,
    "reference/cli.md": commands.document,
    "reference/patches.md": patches.document,
    "reference/sql.md": sql.document,
}

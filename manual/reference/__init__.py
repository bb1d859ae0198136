"""The pages of the reference that are made from the source: a module for each."""

from collections.abc import Callable
from typing import Final

from manual.reference import celery, commands, patches, python, sql

PAGES: Final[dict[str, Callable[[], str]]] = {
    "api.md": python.document,
    "celery-settings.md": celery.document,
    "cli.md": commands.document,
    "patches.md": patches.document,
    "sql.md": sql.document,
}

"""Finds out whether handlers are lost with a module that cannot be imported.

The module cannot be asked, and may not even parse, so its source is searched as text.
"""

import re
import sys
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from django.apps import AppConfig

from supervisor.errors import HandlersFailed

_COMMENT: Final = re.compile(r"#.*")
_IMPORT: Final = re.compile(r"^[ \t]*from\s+([\w.]+)\s+import\b\s*(\([^)]*|.*)", re.MULTILINE)
_ALIAS: Final = re.compile(r"\bimport\s+(?:pg_)?supervisor\s+as\s+(\w+)")
_OUR_MODULE: Final = re.compile(r"((pg_)?supervisor|django[._]tasks)\b")
_DECORATOR: Final = re.compile(r"\b(handler|workflow|task)\b")
_PACKAGE: Final = Path(__file__).parents[1]


def loses_handlers(app: AppConfig, error: HandlersFailed) -> bool:
    """Whether the module of *error* declares handlers or Django tasks, or a module that would have come with it."""
    return any(_declares_handlers(_source(file)) for file in _lost_files(app, error))


def _lost_files(app: AppConfig, error: HandlersFailed) -> Iterator[Path]:
    """The module's files, the app's modules that they have not got to import, and the modules that have raised."""
    module_path = Path(app.path, *error.module.removeprefix(f"{app.name}.").split("."))
    for file in (module_path.with_suffix(".py"), *module_path.glob("*.py")):
        yield file
        for module, names in _IMPORT.findall(_source(file)):
            for name in re.findall(r"\w+", f"{module} {names}") if module.startswith((".", app.name)) else ():
                if f"{app.name}.{name}" not in sys.modules:
                    yield Path(app.path, f"{name}.py")
    cause = error.__cause__
    for frame in traceback.extract_tb(None if cause is None else cause.__traceback__):
        if frame.name == "<module>" and not Path(frame.filename).is_relative_to(_PACKAGE):
            yield Path(frame.filename)
    if isinstance(cause, SyntaxError) and cause.filename:
        yield Path(cause.filename)


def _declares_handlers(source: str) -> bool:
    if any(_OUR_MODULE.match(module) and _DECORATOR.search(names) for module, names in _IMPORT.findall(source)):
        return True
    package = "|".join(["supervisor", "pg_supervisor", *_ALIAS.findall(source)])
    return re.search(rf"(^[ \t]*@|\b({package})\.)(handler|workflow)\(", source, re.MULTILINE) is not None


def _source(file: Path) -> str:
    try:
        return _COMMENT.sub("", file.read_text("utf-8", errors="replace"))
    except OSError:  # most of the names are guesses
        return ""

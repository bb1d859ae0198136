"""The names under which our own modules are stored, in recorded steps, errors and results.

Always true: a stored name does not change when its module moves, because every release must find the same class by it.
"""

from typing import Final

_FOLDERS: Final = {
    "core": "adapters client control db features metrics model patches runtime settings",
    "service": "attached inline parent wire worker",
    "tools": "cli demo doctor preflight rehearsal",
}
_REAL: Final = {
    f"supervisor.{name}.": f"supervisor.{folder}.{name}."
    for folder, names in _FOLDERS.items()
    for name in names.split()
} | {"supervisor.durable.": "supervisor.workflows."}
_STORED: Final = {real: stored for stored, real in _REAL.items()}


def stored_name(path: str) -> str:
    """The form in which the dotted *path* of a module or class is stored."""
    return _replace_start(path, _STORED)


def real_name(stored: str) -> str:
    """The inverse of `stored_name`."""
    return _replace_start(stored, _REAL)


def _replace_start(path: str, starts: dict[str, str]) -> str:
    if path.startswith("supervisor."):
        for old, new in starts.items():
            if path.startswith(old):
                return new + path.removeprefix(old)
    return path

"""Distinguishes library code from application code by the location of its file."""

import os
import sysconfig
from collections.abc import Mapping
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

_LIBRARIES: Final = (
    *{sysconfig.get_path(name) + os.sep for name in ("stdlib", "platstdlib", "purelib", "platlib")},
    str(Path(__file__).parents[2]) + os.sep,
    "<frozen",
)


def is_library(module: Mapping[str, Any], package: str) -> bool:
    """Whether the module with these globals is installed code, and not of the application's *package*."""
    return str(module.get("__name__")).partition(".")[0] != package and _is_installed(module.get("__file__", ""))


@lru_cache(4096)
def _is_installed(path: str | None) -> bool:
    return path is None or path.startswith(_LIBRARIES) or "-packages" + os.sep in path

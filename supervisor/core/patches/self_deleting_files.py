"""Tells the temporary files that delete themselves from those that your code may want to keep.

Changes: Nothing is modified. When `tempfile` creates a file or a directory, it reads the calling frames inside that
module.

For: [Isolated](../isolation.md) jobs.

Why: Python reports `NamedTemporaryFile` and `TemporaryDirectory` in the same way as `mkstemp` and `mkdtemp`.

Without it: All temporary files of a killed run are kept.
"""

import inspect
import sys
import tempfile
from types import FrameType
from typing import Final

from supervisor.core.patches import Patch

_SELF_DELETING: Final = ("NamedTemporaryFile", "TemporaryDirectory.__init__")

patch = Patch(__name__)


def is_self_deleting() -> bool:
    """Whether the path that `tempfile` is about to create would delete itself. Call it directly from an audit hook."""
    frame: FrameType | None = sys._getframe(2) if patch.on else None
    while frame is not None and frame.f_globals is vars(tempfile):
        if frame.f_code.co_qualname in _SELF_DELETING:
            return bool(frame.f_locals.get("delete", True))
        frame = frame.f_back
    return False


@patch.probe
def _knows_the_parameter() -> bool:
    return "delete" in inspect.signature(tempfile.NamedTemporaryFile).parameters

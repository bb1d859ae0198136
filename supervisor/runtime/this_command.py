"""What the command line of this process says. It is read while the package is imported, long before the parser."""

import os
import sys
from typing import Final

_NOT_AT_ONCE: Final = ("--help", "-h", "--reload", "--env-file")
"""With these options, the process starts no worker, or sets variables that libraries read when they are imported."""


def is_command() -> bool:
    """Whether this process is the command `supervisor`. Ask while the package is imported: `-m` changes `sys.argv`."""
    return os.path.basename(sys.argv[0]) == "supervisor" or (
        sys.argv[0] == "-m" and ("supervisor" in sys.orig_argv or "pg_supervisor" in sys.orig_argv)
    )


def _own_words() -> list[str]:
    """The arguments of this process. multiprocessing gives a child the `sys.argv` of its parent instead."""
    words = sys.argv[1:]
    return words if sys.orig_argv[-len(words) :] == words else []


def drains() -> bool:
    """Whether the command is `supervisor drain`."""
    return _own_words()[:1] == ["drain"]


def starts_workers() -> bool:
    """Guess whether the command will start workers from this process, in its present environment."""
    words = _own_words()
    return words[:1] == ["run"] and not any(word.partition("=")[0] in _NOT_AT_ONCE for word in words)

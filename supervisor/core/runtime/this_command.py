"""What the command line of this process says. It is read while the package is imported, long before the parser."""

import os
import sys
from typing import Final

_INDIRECT_OPTIONS: Final = ("--help", "-h", "--reload", "--env-file")
"""With these options, the process starts no worker, or sets variables that libraries read when they are imported."""


def is_supervisor_command() -> bool:
    """Whether this process is the command `supervisor`. Ask while the package is imported: `-m` changes `sys.argv`."""
    return os.path.basename(sys.argv[0]) == "supervisor" or (
        sys.argv[0] == "-m" and ("supervisor" in sys.orig_argv or "pg_supervisor" in sys.orig_argv)
    )


def _own_args() -> list[str]:
    """The arguments of this process. multiprocessing gives a child the `sys.argv` of its parent instead."""
    args = sys.argv[1:]
    return args if sys.orig_argv[-len(args) :] == args else []


def is_drain_command() -> bool:
    return _own_args()[:1] == ["drain"]


def starts_workers() -> bool:
    """Guess whether the command will start workers from this process, in its present environment."""
    args = _own_args()
    return args[:1] == ["run"] and not any(arg.partition("=")[0] in _INDIRECT_OPTIONS for arg in args)

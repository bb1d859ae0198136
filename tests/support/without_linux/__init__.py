"""Runs a program on a Linux from which all is taken away that macOS lacks.

    subprocess.run([*launcher(), PROGRAM, ARGUMENT, ...])

    /proc, /sys               are empty, in a mount namespace of the program's own
    system calls              the kernel refuses them (__main__.py)
    names in modules          are deleted in each Python that starts (site/sitecustomize.py)
    the limit of open files   is 256

All that the program starts has the same system. The tests themselves keep theirs, and watch from outside.
With TEST_PORTABLE=1, every `Service` and the demo run like this.
"""

import functools
import os
import subprocess
import sys
from pathlib import Path
from typing import Final

from tests.support import tools

EVERYWHERE: Final = bool(os.environ.get("TEST_PORTABLE"))


@functools.cache
def launcher() -> tuple[str, ...]:
    """The words before a program that is to run like this."""
    words = (sys.executable, "-I", str(Path(__file__).with_name("__main__.py")))
    tried = subprocess.run([*words, "/bin/sh", "-c", ":"], capture_output=True, text=True)
    if tried.returncode:
        tools.missing(f"a mount namespace is needed: run as root, or allow user namespaces ({tried.stderr[-200:]})")
    return words


def if_asked() -> tuple[str, ...]:
    """The words of `launcher` with TEST_PORTABLE=1, and otherwise none."""
    return launcher() if EVERYWHERE else ()

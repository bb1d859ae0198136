"""Passes the database's hash seed to the fork server and the spares, which inherit the parent's environment.

The seed is known only once the database has answered. By then there are threads, and setting a variable could crash one
that reads the environment. So the variable is added at the start, with memory of our own, and filled in later.

Always true: `os.environ` does not have the seed, so side processes do not get it.

Elsewhere: what the seed is for (core/runtime/hash_seed.py).
"""

import ctypes
import os
from typing import Final

from supervisor.core.runtime import hash_seed
from supervisor.core.runtime.platform import this_process

_entry: Final = ctypes.create_string_buffer(64)


def reserve() -> None:
    """Add the variable, unless the user has chosen a seed. Call this while there are no threads."""
    variables = hash_seed.variables(None)
    if variables.pop(hash_seed.VARIABLE, None) is not None:
        os.environ.update(variables)
        fill(None)
        this_process.add_to_environment(_entry)


def fill(seed: str | None) -> None:
    """Give *seed*, or a random one for None, to the interpreters that are started from now on."""
    _entry.value = f"{hash_seed.VARIABLE}={seed or hash_seed.RANDOM}".encode()

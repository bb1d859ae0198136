"""Gives all processes that replay a database's workflows one hash seed, so that a loop over a set replays.

Python orders a set by the hashes of its members. Those of strings, bytes, dates and whatever contains them depend on a
seed, which an interpreter reads from PYTHONHASHSEED when it starts, or else chooses at random. Sorting is no
alternative: it would change the recorded order of integers, and `a - b` would lose it again.

    the database's seed --variables--> a fork server, a spare, a check or a dry run --forget--> imports the handlers

Always true: a number in the user's own PYTHONHASHSEED wins, because running workflows may depend on it. Handlers and
their subprocesses see the user's environment, without the seed: whoever knows it can send keys that collide.

Elsewhere: reading the seed (core/db/queries/hash_seed.py).
"""

import os
import sys
from typing import Final

VARIABLE: Final = "PYTHONHASHSEED"
_USERS_VARIABLE: Final = "_SUPERVISOR_USERS_HASH_SEED"
"""The user's value of VARIABLE, while that has ours."""
_HIDDEN_PREFIX: Final = "_SUPERVISOR_HIDDEN_"
RANDOM: Final = "random"


def variables(seed: str | None) -> dict[str, str]:
    """The environment variables that give a new interpreter *seed*, or a random one for None."""
    users_seed = os.environ.get(_USERS_VARIABLE, os.environ.get(VARIABLE, ""))
    if users_seed not in ("", RANDOM):
        return {}
    return {VARIABLE: seed or RANDOM, _USERS_VARIABLE: users_seed}


def restart_without_option_e() -> None:
    """Start this program again if it has `python -E`, as pipx gives it. Workers would inherit that, and get no seed.

    The variables that the option has made Python ignore are hidden from it until `forget`.
    """
    if sys.orig_argv[1:2] != ["-E"]:
        return
    environment = {
        (_HIDDEN_PREFIX + name if name.startswith("PYTHON") and name != VARIABLE else name): value
        for name, value in os.environ.items()
    }
    os.execve(sys.executable, [sys.orig_argv[0], *sys.orig_argv[2:]], environment)  # noqa: S606 - it starts only itself


def forget() -> None:
    """In the new interpreter: restore the user's environment."""
    for name in [name for name in os.environ if name.startswith(_HIDDEN_PREFIX)]:
        os.environ[name.removeprefix(_HIDDEN_PREFIX)] = os.environ.pop(name)
    if (users_seed := os.environ.pop(_USERS_VARIABLE, None)) is not None:
        os.environ.pop(VARIABLE, None)
        if users_seed:
            os.environ[VARIABLE] = users_seed

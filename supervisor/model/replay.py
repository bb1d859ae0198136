"""How the later runs of a handler find their stored steps: by its word (strict), or also by guesses (inferred).

Elsewhere: what follows from it (durable/README.md); the page for users (docs/durable.md).
"""

import os
from typing import Final, Literal, TypeAlias, get_args

from supervisor.errors import SettingsInvalid

Replay: TypeAlias = Literal["inferred", "strict"]
REPLAYS: Final = get_args(Replay)
VARIABLE: Final = "SUPERVISOR_REPLAY"

_of_process: Replay | None = None


def use(replay: Replay) -> None:
    """Take the setting of the service for all handlers of this process that do not choose."""
    global _of_process
    _of_process = replay


def usual() -> str:
    """The replay of handlers that do not choose. Tests have no settings, and take it from the environment."""
    replay = _of_process or os.environ.get(VARIABLE, "").strip() or "inferred"
    if replay not in REPLAYS:
        raise SettingsInvalid([f"{VARIABLE}: must be 'inferred' or 'strict', not {replay!r}"])
    return replay

"""The replay mode: whether a handler's recorded steps are matched strictly, or also by inference.

Elsewhere: the effects of each mode (durable/README.md); the page for users (docs/workflows.md).
"""

import os
from typing import Final, Literal, TypeAlias, get_args

from supervisor.errors import SettingsInvalid

Replay: TypeAlias = Literal["inferred", "strict"]
REPLAY_MODES: Final = get_args(Replay)
VARIABLE: Final = "SUPERVISOR_REPLAY"

_process_default: Replay | None = None


def use(replay: Replay) -> None:
    """Set the default mode for this process, from the supervisor's settings."""
    global _process_default
    _process_default = replay


def default_replay() -> str:
    """Return the mode for handlers that declare none. Tests have no settings, so they use the environment."""
    replay = _process_default or os.environ.get(VARIABLE, "").strip() or "inferred"
    if replay not in REPLAY_MODES:
        raise SettingsInvalid([f"{VARIABLE}: must be 'inferred' or 'strict', not {replay!r}"])
    return replay

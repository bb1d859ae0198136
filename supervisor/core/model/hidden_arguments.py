"""Keeps the arguments that Celery's `argsrepr` and `kwargsrepr` hide out of what operators see.

Such a payload has masks in `args` and `kwargs`. The real values are in the text under `celery`, after MARK.
"""

from typing import Final

MARK: Final = "hides_arguments"


def remove_hidden(payload: object) -> None:
    """Remove the real values from *payload*, and from a payload inside it, as that of a failure handler has one."""
    pending = [payload]
    while pending:
        if isinstance(value := pending.pop(), dict):
            if isinstance(text := value.get("celery"), str) and f'"{MARK}": [' in text:
                del value["celery"]
            pending += value.values()

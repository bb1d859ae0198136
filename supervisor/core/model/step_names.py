"""The rule that cuts the id out of a step's name, for summaries and for the labels of metrics.

    approval:17 --> approval:*        order-17-paid --> order-#        charge --> charge

Always true: nothing is left of the name of a signal or a topic from its first colon or digit on, because the rest may
be personal. The filter `step` accepts a cut name, and finds exactly the steps that have it.

Elsewhere: the same rule in SQL (`cut_name` in workflows/sql/positions.sql).
"""

import re
from typing import Final

_NO_IDS: Final = (
    "(?<=[A-Za-z])[0-9](?![0-9A-Za-z])",  # stage2
    "(?<=[A-Za-z])[0-9][0-9]?[a-z](?![0-9A-Za-z])",  # k8s
    "^[0-9][0-9]?[A-Za-z]+(?![0-9A-Za-z])",  # 2fa
    "^[0-9][0-9]?[.)_ -]+[A-Za-z]",  # 1. load
)
ID_IN_STEP: Final = f"(?<![0-9])(?!{'|'.join(_NO_IDS)})[0-9].*"
"""Where an id begins in the name of another step."""


def cut_name(name: str, kind: str) -> str:
    """Return the *name* of a *kind* of step, with `:*` from its first colon on, or `#` from its first number on."""
    name = re.sub("[0-9].*" if kind in ("signal", "message") else ID_IN_STEP, "#", name, flags=re.DOTALL)
    head, colon, _ = name.partition(":")
    return f"{head}:*" if colon else name

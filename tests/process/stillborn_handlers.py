"""Handlers whose import makes every fork end at once: always, or while the file that STILLBORN names exists.

With STILLBORN=import it is the import that never ends.
"""

import os
import time

from supervisor import handler

_ENDS = os.environ.get("STILLBORN", "always")


def _end() -> None:
    if _ENDS == "always" or os.path.exists(_ENDS):
        os._exit(3)


if _ENDS == "import":
    time.sleep(3600)
os.register_at_fork(after_in_child=_end)


@handler("s.noop")
async def noop() -> None: ...

"""Handlers whose import makes every fork end at once: always, or while the file that STILLBORN names exists.

With STILLBORN=import it is the import that never ends. With STILLBORN_AFTER_HOOK the first worker makes the file in its
start hook, and ends there.
"""

import os
import time
from pathlib import Path

from supervisor import handler, on_worker_start

_ENDS = os.environ.get("STILLBORN", "always")


def _end() -> None:
    if _ENDS == "always" or os.path.exists(_ENDS):
        os._exit(3)


if _ENDS == "import":
    time.sleep(3600)
os.register_at_fork(after_in_child=_end)

if "STILLBORN_AFTER_HOOK" in os.environ:

    @on_worker_start
    def _end_from_now_on() -> None:
        Path(_ENDS).touch()
        _end()


@handler("s.noop")
async def noop() -> None: ...

"""The pace of the producer and the publisher."""

import itertools
import select
import sys
import time
from collections.abc import Iterator

_SLOW_PAUSE_S = 0.25


def rounds(seconds: float, pause_s: float) -> Iterator[int]:
    """Count from 1 with pauses, for *seconds*. Then go on slowly until the standard input is closed.

    So there is load during the whole migration, however long a busy machine takes for it.
    """
    until = time.monotonic() + seconds
    for number in itertools.count(1):
        yield number
        if time.monotonic() < until:
            time.sleep(pause_s)
        elif select.select([sys.stdin], [], [], max(pause_s, _SLOW_PAUSE_S))[0]:
            return

"""A wrong wall clock for whole process trees: Debian's libfaketime, preloaded.

The monotonic clock stays true, as on a machine whose wall clock is set wrong or slewed.
"""

import subprocess
import tempfile
from functools import cache
from pathlib import Path
from typing import Final

from tests.support.tools import require

_NAME: Final = "faketime/libfaketime.so.1"
FAKETIME: Final = next(Path("/usr/lib").glob(f"*/{_NAME}"), Path("/usr/lib") / _NAME)

# libfaketime 0.9.10 shifts the deadline of a sleep on the monotonic clock too, so that `time.sleep` fails with EINVAL.
_TRUE_SLEEP: Final = """
#include <errno.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    return syscall(SYS_clock_nanosleep, clock, flags, time, left) ? errno : 0;
}
"""


@cache
def _true_sleep() -> tempfile.TemporaryDirectory[str]:
    """A folder with `sleep.so`, which takes `clock_nanosleep` away from libfaketime. It is removed at exit."""
    require("cc", "gcc")
    folder = tempfile.TemporaryDirectory(prefix="faketime-")
    command = ["cc", "-shared", "-fPIC", "-o", f"{folder.name}/sleep.so", "-x", "c", "-"]
    subprocess.run(command, input=_TRUE_SLEEP, text=True, check=True)
    return folder


def environment(clock: Path) -> dict[str, str]:
    """What makes a process and its children take the wall clock's error from the file *clock*, e.g. `-90s`, `+0 x1.2`.

    A change of the file is seen within a second: the clock jumps.
    """
    return {
        "LD_PRELOAD": f"{_true_sleep().name}/sleep.so {FAKETIME}",
        "FAKETIME_TIMESTAMP_FILE": str(clock),
        "FAKETIME_CACHE_DURATION": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "FAKETIME_DISABLE_SHM": "1",
    }

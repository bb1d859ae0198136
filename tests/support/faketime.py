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

# libfaketime 0.9.10 converts deadlines wrongly. `time.sleep` would fail with EINVAL, and a wait for a lock with a
# timeout would end at once, so that each thread that waits in a loop would use a whole core.
_TRUE_WAITS: Final = """
#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <semaphore.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    return syscall(SYS_clock_nanosleep, clock, flags, time, left) ? errno : 0;
}

static int (*true_clockwait)(sem_t *, clockid_t, const struct timespec *);
static int (*true_cond_timedwait)(pthread_cond_t *, pthread_mutex_t *, const struct timespec *);

__attribute__((constructor)) static void find_true_functions(void) {
    void *libc = dlopen("libc.so.6", RTLD_LAZY);
    true_clockwait = dlsym(libc, "sem_clockwait");
    true_cond_timedwait = dlsym(libc, "pthread_cond_timedwait");
}

/* The interpreter lock and libuv give their conditions the monotonic clock. */
int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    return true_cond_timedwait(condition, mutex, deadline);
}

int sem_clockwait(sem_t *semaphore, clockid_t clock, const struct timespec *deadline) {
    return true_clockwait(semaphore, clock, deadline);
}

int sem_timedwait(sem_t *semaphore, const struct timespec *deadline) {
    struct timespec wrong, now;
    clock_gettime(CLOCK_REALTIME, &wrong);
    syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &now);
    long long ns = (deadline->tv_sec - wrong.tv_sec + now.tv_sec) * 1000000000LL
                   + deadline->tv_nsec - wrong.tv_nsec + now.tv_nsec;
    if (ns < 0) ns = 0;
    return true_clockwait(semaphore, CLOCK_MONOTONIC, &(struct timespec){ns / 1000000000, ns % 1000000000});
}
"""


@cache
def _true_waits() -> tempfile.TemporaryDirectory[str]:
    """A folder with `waits.so`, which takes these functions away from libfaketime. It is removed at exit."""
    require("cc", "gcc")
    folder = tempfile.TemporaryDirectory(prefix="faketime-")
    command = ["cc", "-shared", "-fPIC", "-o", f"{folder.name}/waits.so", "-x", "c", "-"]
    subprocess.run(command, input=_TRUE_WAITS, text=True, check=True)
    return folder


def environment(clock: Path) -> dict[str, str]:
    """What makes a process and its children take the wall clock's error from the file *clock*, e.g. `-90s`, `+0 x1.2`.

    A change of the file is seen within a second: the clock jumps.
    """
    return {
        "LD_PRELOAD": f"{_true_waits().name}/waits.so {FAKETIME}",
        "FAKETIME_TIMESTAMP_FILE": str(clock),
        "FAKETIME_CACHE_DURATION": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "FAKETIME_DISABLE_SHM": "1",
    }

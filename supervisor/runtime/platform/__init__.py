"""Everything that only Linux has, each with a way for other POSIX systems such as macOS.

    module           on Linux                          elsewhere
    processes        /proc, prctl, waitid              `kill` and `ps`; no orphan is adopted
    process_handle   pidfd                             ten looks a second
    this_process     /proc/self                        getrusage, fstat; threads and children are unknown
    machine          CLOCK_BOOTTIME, /proc, affinity   the wall clock; the boot and file systems are unknown
    cgroup           /sys/fs/cgroup                    no limits
    packets          SOCK_SEQPACKET                    a stream with lengths
    shared_memory    memfd                             a file without a name
    marks            RLIMIT_LOCKS, prlimit             sessions, and a directory of notes
    sandbox          seccomp, Landlock                 none; the caller is told

Elsewhere the parent's metrics lack its virtual memory and its start time, and setting the wall clock forward renews the
leases. If `ps` does not say whether a pid still belongs to the same process, the pid is trusted.

For Windows, which runs no service: what is refused there (windows.py), and event loops (loops.py).

Always true: the way is chosen by what the system has. No other package uses one of these facilities. Every module here
can be imported on Windows.

Elsewhere: what users lose (docs/platforms.md); workers without a fork (parent/workers/spare.py).
"""

import functools
import os
import sys


@functools.cache
def has_proc() -> bool:
    """Whether this is Linux with its /proc. That of other systems has other files."""
    return sys.platform == "linux" and os.path.exists("/proc/self/stat")

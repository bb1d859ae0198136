"""All Linux-only code, with fallbacks for other POSIX systems such as macOS.

    module           on Linux                          fallback
    processes        /proc, prctl, waitid              `kill` and `ps`; no orphan is adopted
    process_handle   pidfd                             polling, ten times a second
    this_process     /proc/self                        getrusage, fstat; threads and children are unknown
    threads          per-thread clocks, /proc/self     the process's clock; no thread is known to be runnable
    machine          CLOCK_BOOTTIME, /proc             the wall clock; the boot and file systems are unknown
    cgroup           /sys/fs/cgroup                    no limits
    packets          SOCK_SEQPACKET                    a stream with length prefixes
    shared_memory    memfd                             an unnamed temporary file
    system_calls     pidfd and memfd through ctypes    none; OSError
    process_tags     RLIMIT_LOCKS, prlimit             sessions, and a directory of marker files
    sandbox          seccomp, Landlock                 none; the caller is told

With the fallbacks, the parent's metrics lack its virtual memory and start time, and setting the wall clock forward
renews the leases. If `ps` cannot tell whether a pid still belongs to the same process, the pid is trusted.

Windows cannot run a supervisor. See windows.py for what is rejected there, and loops.py for its event loops.

Always true: implementations are chosen by feature detection. A file, line or field that /proc or a cgroup lacks, as
under gVisor, means that the fact is unknown, and the fallback applies. No other package uses these facilities directly.
Every module here can be imported on Windows.

Elsewhere: limitations for users (docs/reference/platforms.md); workers without a fork
(service/parent/workers/processes/spare.py).
"""

import functools
import os
import sys


@functools.cache
def has_proc() -> bool:
    """Whether this is Linux with /proc mounted. Other systems' /proc has different files."""
    return sys.platform == "linux" and os.path.exists("/proc/self/stat")

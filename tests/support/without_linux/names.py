"""Patterns of the names that Python does not have on macOS, by the modules that have them on Linux."""

ONLY_LINUX = {
    "os posix": r"pidfd_\w+|P_PIDFD|memfd_create|MFD_\w+|waitid|sched_[gs]et\w+|pipe2|O_PATH|O_TMPFILE|eventfd\w*"
    r"|timerfd\w*|fdatasync|posix_f\w+|[gs]etres[ug]id|splice|copy_file_range|unshare|setns",
    "time": r"CLOCK_BOOTTIME|CLOCK_TAI",
    "signal _signal": r"pidfd_send_signal|sigtimedwait|sigwaitinfo|SIGRTM\w+|SIGPWR",
    "fcntl": r"F_\w*SEAL\w*|F_[GS]ETPIPE_SZ",
    "resource": r"prlimit|RUSAGE_THREAD",
    "select": r"epoll|EPOLL\w+|POLLRDHUP",
    "socket _socket": r"SOCK_CLOEXEC|SOCK_NONBLOCK|SO_PEERCRED|TCP_KEEPIDLE|TCP_USER_TIMEOUT",
}

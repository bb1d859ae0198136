"""Makes the Python that has this folder on its path look like that of Windows, from its start.

The modules and names that Windows lacks are gone, and the event loops refuse what they refuse there. `sys.platform`
stays, because libraries would then look for what only Windows has.
"""

import asyncio
import functools
import importlib
import re
import selectors
import socket
import sys
import types
import warnings

_MODULES = "fcntl grp pty pwd readline resource syslog termios tty uvloop"
_NAMES = {
    "os": r"f?chown|fchmod|fchdir|fork(pty)?|get(e?[ug]id|groups|loadavg|p[gr].*|sid)|killpg|lockf|major|memfd_create"
    r"|mkfifo|nice|pidfd_open|pipe2|posix_spawnp?|pread|pwrite|register_at_fork|sched_.*|set(e?[ug]id|sid|pgid)|statvfs"
    r"|[gs]et_blocking|sysconf|uname|wait(id|3|4)|O_(ACCMODE|CLOEXEC|DIRECTORY|NOFOLLOW|NONBLOCK|PATH)|WNOHANG",
    "select": r"e?poll|E?POLL.*",
    "signal": r"SIG(?!ABRT|FPE|ILL|INT|SEGV|TERM|_DFL|_IGN).*|ITIMER_.*|[gs]etitimer|alarm|pause|pthread_.*|sigwait.*",
    "socket": r"AF_UNIX|CMSG_.*|MSG_DONTWAIT|SCM_.*|SO_REUSEPORT|TCP_USER_TIMEOUT|(send|recv)_fds",
    "time": r"CLOCK_.*|clock_.*|tzset",
}

# These work on Windows by other means. Here they need what is about to go.
for _name in (
    "subprocess",
    "multiprocessing.connection",
    "multiprocessing.util",
    "concurrent.futures.thread",
    "random",
):
    importlib.import_module(_name)
for _name, _needs in (("subprocess", ("os", "signal")), ("asyncio.unix_events", ("os", "socket"))):
    for _needed in _needs:
        setattr(sys.modules[_name], _needed, types.SimpleNamespace(**vars(sys.modules[_needed])))
socket.socketpair = functools.partial(socket.socketpair, socket.AF_UNIX)

for _name in _MODULES.split():
    sys.modules[_name] = None
for _name, _pattern in _NAMES.items():
    _module = importlib.import_module(_name)
    for _lacking in list(filter(re.compile(_pattern).fullmatch, vars(_module))):
        delattr(_module, _lacking)
        if _lacking in getattr(_module, "__all__", ()):
            _module.__all__.remove(_lacking)
sys.modules["os"].process_cpu_count = sys.modules["os"].cpu_count
selectors.DefaultSelector = selectors.SelectSelector
del selectors.EpollSelector, selectors.PollSelector


def _refuse(*_: object, **__: object) -> None:
    raise NotImplementedError


class _Selector(asyncio.SelectorEventLoop):
    add_signal_handler = subprocess_exec = _refuse


class _Proactor(asyncio.SelectorEventLoop):
    add_signal_handler = add_reader = add_writer = _refuse


asyncio.SelectorEventLoop = _Selector
asyncio.new_event_loop = asyncio.events.new_event_loop = _Proactor
sys.modules["os"].execve = _refuse  # there it does not wait for the program, and loses its exit code
# With PYTHONWARNDEFAULTENCODING=1: the default encoding of files is not UTF-8 there.
warnings.filterwarnings("error", category=EncodingWarning, module="supervisor")
warnings.filterwarnings("ignore", category=EncodingWarning, append=True)

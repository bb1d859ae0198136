"""Signs of what this process does past the audit hooks that refuse connections and changes of files.

    watch = SideEffectWatcher(is_refusal)  from now on, for the life of the process
    watch.begin()                          before a run
    watch.refusals                         errors that libraries have raised for the kernel's refusals, even if they
                                           were caught
    watch.subprocesses()                   other processes: nobody sees what they are refused, and they can change a
                                           file's mode
    watch.written_files()                  files that were open before, and have been written

C code that neither raises an error nor starts a program leaves no sign.

Elsewhere: the refusals (outside_calls.py, file_changes.py).
"""

import os
import resource
import stat
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from supervisor.core.patches import caught_errors
from supervisor.core.runtime.platform import this_process

_START_EVENTS: Final = ("subprocess.Popen", "os.system", "os.posix_spawn")
_FORK_EVENTS: Final = ("os.fork", "os.forkpty")
_UNNAMED: Final = "another process"


class SideEffectWatcher:
    """Collects the signs for one run at a time. *is_refusal* judges the text of an error."""

    def __init__(self, is_refusal: Callable[[str], bool]) -> None:
        self._is_refusal = is_refusal
        self.begin()
        sys.addaudithook(self._on_audit_event)
        caught_errors.report_to(self._on_error)

    def begin(self) -> None:
        """Forget the earlier runs."""
        self.refusals: list[str] = []
        self._programs: list[str] = []
        self._children = _children()
        self._files_before = _open_files()

    def subprocesses(self) -> list[str]:
        """The programs that the run has started."""
        return list(dict.fromkeys(self._programs)) or ([] if _children() == self._children else [_UNNAMED])

    def written_files(self) -> list[str]:
        """The files that were open for writing before the run, and have changed."""
        return [path for path, state in _open_files().items() if self._files_before.get(path, state) != state]

    def _on_audit_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event in _START_EVENTS:  # only the name: arguments may hold secrets
            self._programs.append("a shell" if event == "os.system" else Path(os.fsdecode(arguments[0])).name)
        elif event in _FORK_EVENTS:
            self._programs.append(_UNNAMED)

    def _on_error(self, error: BaseException) -> None:
        if self.refusals or isinstance(error, GeneratorExit | StopIteration | LookupError | AttributeError):
            return
        # Not str(error): that may run the user's code.
        text = " ".join(argument for argument in error.args if type(argument) is str)
        if self._is_refusal(text) and not caught_errors.importing():
            self.refusals.append(f"{type(error).__name__}: {' '.join(text.split())[:200]}")


def _children() -> tuple[int, set[int]]:
    """A number that grows with each child that has ended, and the children that live."""
    return resource.getrusage(resource.RUSAGE_CHILDREN).ru_minflt, set(this_process.children())


def _open_files() -> dict[str, tuple[int, int]]:
    """The time and size of each file that is open for writing, except for the process's own output."""
    files = {}
    output = os.fstat(2)
    for fd, file in this_process.descriptors().items():
        with suppress(OSError):  # it was closed meanwhile
            writable = stat.S_ISREG(file.st_mode) and file.st_nlink and this_process.flags_of(fd) & os.O_ACCMODE
            if writable and not os.path.samestat(file, output):
                files[this_process.path_of(fd) or f"descriptor {fd}"] = file.st_mtime_ns, file.st_size
    return files

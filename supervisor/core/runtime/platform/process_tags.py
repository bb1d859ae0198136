"""Tags subprocesses with a number (a *process tag*), so that they can be found and signalled later.

On Linux the tag is the soft value of the limit RLIMIT_LOCKS. The kernel does not enforce this limit, and every child
inherits it: also with an empty environment, in a new session, or after its parent has died.

Other systems have no inherited attribute that another process can read. There, each subprocess leads its own session,
and the process that starts it creates a *note*: an empty file `<tag>-<pid>`. Signals go to the subprocess's process
group. A new group without a new session is not enough, because reading from the terminal would stop it.

Always true: a process without a tag is never signalled. Notes are deleted soon after their subprocesses exit, long
before the system reuses the pid.

Elsewhere: what the numbers mean (wire/subprocess_tags.py); who gets which (worker/leftovers/subprocesses.py).
"""

import contextlib
import functools
import os
import re
from pathlib import Path
from typing import Any, ClassVar, Final

from supervisor.core.runtime.platform import has_proc, processes

LIMIT: Final = 10  # RLIMIT_LOCKS, which the module `resource` does not name
_LIMIT_LINE: Final = re.compile(rb"Max file locks +(\d+)")


class LimitTags:
    """Tags on Linux, stored in RLIMIT_LOCKS."""

    inherited: ClassVar = True

    def untagged(self) -> int:
        """Return the value that means "no tag". Call this before `set_tag`."""

        import resource

        return resource.getrlimit(LIMIT)[0]

    def set_tag(self, tag: int, pid: int = 0) -> None:
        """Set *tag* on this process, or on *pid*. Its future children inherit the tag."""

        import resource

        resource.prlimit(pid, LIMIT, (tag, resource.getrlimit(LIMIT)[1]))

    def call_to_take(self, tag: int) -> functools.partial[Any]:
        """Return a call, which can be pickled, with which another process gives itself *tag*."""

        import resource

        return functools.partial(resource.prlimit, 0, LIMIT, (tag, resource.getrlimit(LIMIT)[1]))

    def note(self, pid: int, tag: int) -> None:
        """Do nothing: the subprocess has inherited its tag."""

    def forget_ended(self) -> None:
        """Do nothing: a tag ends with its process."""

    def pids_with(self, tags: range) -> list[int]:
        """Return the pids of the living processes that have one of *tags*."""
        pids = [pid for pid in processes.all_pids() if self._tag(pid) in tags]
        return [pid for pid in pids if (status := processes.status(pid)) and not status.ended]

    def send(self, pid: int, signum: int) -> None:
        """Send a signal to one of `pids_with`."""
        os.kill(pid, signum)

    @staticmethod
    def _tag(pid: int) -> int:
        import resource

        try:
            return resource.prlimit(pid, LIMIT)[0]
        except PermissionError:  # a process of another user: only root may signal it
            with contextlib.suppress(OSError):
                if os.geteuid() == 0 and (match := _LIMIT_LINE.search(Path(f"/proc/{pid}/limits").read_bytes())):
                    return int(match[1])
        except OSError:  # it has ended
            pass
        return 0


class NotedTags:
    """Tags on other systems, with the methods of `LimitTags`. A supervisor's processes share one *directory*."""

    inherited: ClassVar = False

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory

    def untagged(self) -> int:
        return 0

    def set_tag(self, tag: int) -> None:
        """Do nothing: no child would inherit it."""

    def call_to_take(self, tag: int) -> functools.partial[Any]:
        return functools.partial(self._take, tag)

    def _take(self, tag: int) -> None:
        os.setsid()
        with contextlib.suppress(OSError):  # the process must run even if it cannot be tracked
            self.note(os.getpid(), tag)

    def note(self, pid: int, tag: int) -> None:
        """Give *tag* to the subprocess *pid*, which has just started."""
        if tag and self._directory is not None:
            (self._directory / f"{tag}-{pid}").touch()

    def forget_ended(self) -> None:
        """Delete the notes of exited subprocesses. One of the supervisor's processes must call this regularly."""
        self._live_notes()

    def pids_with(self, tags: range) -> list[int]:
        """Return the pids with one of *tags* whose process or process group is still alive."""
        return sorted({pid for tag, pid in self._live_notes() if tag in tags})

    def send(self, pid: int, signum: int) -> None:
        try:
            os.killpg(pid, signum)
        except ProcessLookupError:  # it leads no group
            os.kill(pid, signum)

    def _live_notes(self) -> list[tuple[int, int]]:
        notes = []
        # If we are out of file descriptors, the parent checks again after this worker has exited.
        with contextlib.suppress(OSError):
            for note in self._directory.glob("*-*") if self._directory else ():
                tag, pid = map(int, note.name.split("-"))
                if self._is_alive(pid):
                    notes.append((tag, pid))
                else:
                    note.unlink(missing_ok=True)
        return notes

    def _is_alive(self, pid: int) -> bool:
        with contextlib.suppress(ProcessLookupError, PermissionError):  # its group may live on
            if os.getsid(pid) not in (pid, os.getsid(0)):
                return False  # the pid was reused
        try:
            self.send(pid, 0)
        except ProcessLookupError, PermissionError:  # macOS refuses a group that has only zombies
            return False
        return True


_directory: Path | None = None


def set_notes_directory(directory: Path) -> None:
    """Set the directory for this supervisor's notes. The parent and each worker call this at startup."""
    global _directory
    if not _has_limit():
        directory.mkdir(exist_ok=True)
        _directory = directory


def way() -> LimitTags | NotedTags:
    """Return the implementation for this system."""
    return LimitTags() if _has_limit() else NotedTags(_directory)


@functools.cache
def _has_limit() -> bool:
    """Whether tags can be kept in the limit. gVisor refuses to set it, even to its current value."""
    if not has_proc():
        return False
    import resource

    try:
        resource.prlimit(0, LIMIT, resource.getrlimit(LIMIT))
    except OSError, ValueError:
        return False
    return True

"""Gives a number, a mark, to programs, and finds them by it later.

On Linux the mark is the soft value of the limit RLIMIT_LOCKS. The kernel does not enforce this limit, and every child
inherits it: also with an empty environment, in a new session, or after its parent has died.

Other systems have nothing that is inherited and that another process can read. There a program leads a session of its
own, and whoever starts it leaves a note: an empty file `<mark>-<pid>`. Signals go to the program's process group. A
group without a session would not do: the terminal would stop a program that reads from it.

Always true: a process without a mark gets no signal. Notes are dropped soon after their programs have ended, long
before the system gives the pid to another process.

Elsewhere: what the numbers mean (wire/program_marks.py); who gets which (worker/leftovers/subprocesses.py).
"""

import contextlib
import os
import re
from pathlib import Path
from typing import ClassVar, Final

from supervisor.runtime.platform import has_proc, processes

LIMIT: Final = 10  # RLIMIT_LOCKS, which the module `resource` does not name
_SHOWN: Final = re.compile(rb"Max file locks +(\d+)")


class LimitMarks:
    """The way of Linux."""

    inherited: ClassVar = True

    def unmarked(self) -> int:
        """Return the number that stands for no mark. Ask before `take`."""
        import resource

        return resource.getrlimit(LIMIT)[0]

    def take(self, mark: int, pid: int = 0) -> None:
        """Let this process, or *pid*, have *mark*, and so all that it starts from now on."""
        import resource

        resource.prlimit(pid, LIMIT, (mark, resource.getrlimit(LIMIT)[1]))

    def note(self, pid: int, mark: int) -> None:
        """Do nothing: the program has inherited its mark."""

    def forget_ended(self) -> None:
        """Do nothing: a mark ends with its process."""

    def marked(self, marks: range) -> list[int]:
        """Return the pids of the living processes that have one of *marks*."""
        pids = [pid for pid in processes.everyone() if self._mark(pid) in marks]
        return [pid for pid in pids if (found := processes.status(pid)) and not found.ended]

    def send(self, pid: int, number: int) -> None:
        """Send a signal to one of `marked`."""
        os.kill(pid, number)

    @staticmethod
    def _mark(pid: int) -> int:
        import resource

        try:
            return resource.prlimit(pid, LIMIT)[0]
        except PermissionError:  # a process of another user: only root may signal it
            with contextlib.suppress(OSError):
                if os.geteuid() == 0 and (shown := _SHOWN.search(Path(f"/proc/{pid}/limits").read_bytes())):
                    return int(shown[1])
        except OSError:  # it has ended
            pass
        return 0


class NotedMarks:
    """The way of other systems, with the methods of `LimitMarks`. All processes of a service have one *directory*."""

    inherited: ClassVar = False

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory

    def unmarked(self) -> int:
        return 0

    def take(self, mark: int) -> None:
        """Do nothing: no child would inherit it."""

    def note(self, pid: int, mark: int) -> None:
        """Give *mark* to the program *pid*, which has just started."""
        if mark and self._directory is not None:
            (self._directory / f"{mark}-{pid}").touch()

    def forget_ended(self) -> None:
        """Drop the notes of programs that have ended. One process of the service must call this regularly."""
        self._living()

    def marked(self, marks: range) -> list[int]:
        """Return the pids of the programs with one of *marks* that live, or whose process groups do."""
        return sorted({pid for mark, pid in self._living() if mark in marks})

    def send(self, pid: int, number: int) -> None:
        try:
            os.killpg(pid, number)
        except ProcessLookupError:  # it leads no group
            os.kill(pid, number)

    def _living(self) -> list[tuple[int, int]]:
        found = []
        # If no descriptor is left, the parent looks again when this worker has ended.
        with contextlib.suppress(OSError):
            for note in self._directory.glob("*-*") if self._directory else ():
                mark, pid = map(int, note.name.split("-"))
                if self._lives(pid):
                    found.append((mark, pid))
                else:
                    note.unlink(missing_ok=True)
        return found

    def _lives(self, pid: int) -> bool:
        with contextlib.suppress(ProcessLookupError, PermissionError):  # its group may live on
            if os.getsid(pid) not in (pid, os.getsid(0)):
                return False  # another process has got the pid
        try:
            self.send(pid, 0)
        except (ProcessLookupError, PermissionError):  # macOS refuses a group that has only zombies
            return False
        return True


_directory: Path | None = None


def keep_notes_in(directory: Path) -> None:
    """Name the directory of this service's notes. The parent and each worker call this at their start."""
    global _directory
    if not has_proc():
        directory.mkdir(exist_ok=True)
        _directory = directory


def way() -> LimitMarks | NotedMarks:
    """Return the way of this system."""
    return LimitMarks() if has_proc() else NotedMarks(_directory)

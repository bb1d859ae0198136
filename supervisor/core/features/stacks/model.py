"""Represents, filters and formats the stack traces of a running job.

Always true: a stack contains files, line numbers, function names and source text, but never the value of a variable.

Elsewhere: reading stacks (collect.py, worker_socket.py); requesting them (api.py); grouping failures by location
(core/db/schema/functions/058_failures.sql).
"""

import linecache
import os
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, Final

from supervisor.core.runtime.secrets import mask

MAX_STACKS: Final = 20
_MAX_FRAMES: Final = 40
_MAX_LINE_CHARS: Final = 200
_MAX_ERROR_BYTES: Final = 6000
_PACKAGE: Final = str(Path(__file__).parents[3]) + os.sep
_LIBRARY_PATHS: Final = ("/site-packages/", "/dist-packages/", "/lib/python3", "<frozen")

Position = tuple[str, int, str]
"""A file, a line and a function."""


@dataclass(frozen=True, slots=True)
class StackFrame:
    """One frame of a stack trace.

    Attributes:
        file, line, function: The location of the call.
        code: The source line, as it currently appears in the file.
    """

    file: str
    line: int
    function: str
    code: str

    def __str__(self) -> str:
        return f'  File "{self.file}", line {self.line}, in {self.function}' + (self.code and f"\n    {self.code}")


@dataclass(frozen=True, slots=True)
class Stack:
    """The stack trace of one task or thread of a running job.

    Attributes:
        of: The stack's owner: `handler`, `task` or `thread`. It is `unknown` for a task or thread that may belong to
            another job.
        count: The number of tasks or threads that have this same stack.
        frames: The frames, with the innermost last.
    """

    of: str
    frames: tuple[StackFrame, ...]
    count: int = 1

    @property
    def title(self) -> str:
        """A heading that describes the stack's owner."""
        if self.of == "unknown":
            return "A task or thread of this job or of another one in its worker"
        if self.of == "handler":
            return "The handler"
        return f"A {self.of} of the job" if self.count == 1 else f"{self.count} {self.of}s of the job"

    @property
    def at(self) -> StackFrame:
        """The innermost frame in application code, or the innermost frame if none is in application code."""
        return next((frame for frame in reversed(self.frames) if not _is_library_file(frame.file)), self.frames[-1])

    def __str__(self) -> str:
        return "\n".join([f"{self.title} (most recent call last):", *map(str, self.frames)])


def build_stacks(raw_stacks: Iterable[tuple[str, Sequence[Position]]]) -> list[Stack]:
    """Build stacks from *raw_stacks*, pairs of an owner and its positions (innermost last).

    The handler comes first, and identical stacks are merged. Our own frames are omitted, and so are tasks and threads
    without any frame in application code.
    """
    counts: Counter[tuple[str, tuple[Position, ...]]] = Counter()
    for owner, positions in raw_stacks:
        kept = [position for position in positions if not _is_supervisor_file(position[0])]
        first_app_index = next(
            (index for index, position in enumerate(kept) if not _is_library_file(position[0])), None
        )
        if first_app_index is not None:
            counts[owner, tuple(kept[first_app_index:][-_MAX_FRAMES:])] += 1
        elif owner == "handler" and positions:
            counts[owner, tuple((kept or positions)[-_MAX_FRAMES:])] += 1
        elif any("-packages/" in file for file, *_ in kept) and not _has_application_code(counts):
            counts[owner, tuple(kept[-_MAX_FRAMES:])] += 1
    ordered = sorted(counts, key=lambda position: (position[0] != "handler", position))[:MAX_STACKS]
    return [Stack(owner, tuple(map(_frame, positions)), counts[owner, positions]) for owner, positions in ordered]


def _has_application_code(stacks: Iterable[tuple[str, Sequence[Position]]]) -> bool:
    """Whether any frame is in application code. None is if the application is installed like a library."""
    return any(
        not _is_library_file(file) and not _is_supervisor_file(file)
        for _, positions in stacks
        for file, *_ in positions
    )


def _is_supervisor_file(file: str) -> bool:
    return file.startswith(_PACKAGE) and not file.startswith(_PACKAGE + os.path.join("tools", "demo"))


def _is_library_file(file: str) -> bool:
    return any(part in file for part in _LIBRARY_PATHS)


def _frame(position: Position) -> StackFrame:
    file, line, function = position
    code = mask(linecache.getline(file, line).strip()[: 10 * _MAX_LINE_CHARS])[:_MAX_LINE_CHARS]
    return StackFrame(_storable(file), line, _storable(function), _storable(code))


def _storable(text: str) -> str:
    return text[: 2 * _MAX_LINE_CHARS].replace("\0", "").encode("utf-8", "replace").decode()


def format_stacks_for_error(stacks: Sequence[Stack]) -> str:
    """Format *stacks* for an error text. Outer frames are dropped first, since failures are grouped by the last one."""
    kept = sorted(stacks, key=lambda stack: stack.of != "unknown")
    while len((text := "\n".join(map(str, kept))).encode()) > _MAX_ERROR_BYTES:
        longest_index = max(range(len(kept)), key=lambda index: len(kept[index].frames))
        longest_stack = kept[longest_index]
        drop_index = next(
            (index for index, frame in enumerate(longest_stack.frames[:-1]) if frame is not longest_stack.at), None
        )
        if drop_index is not None:
            kept[longest_index] = replace(
                longest_stack, frames=longest_stack.frames[:drop_index] + longest_stack.frames[drop_index + 1 :]
            )
        elif len(kept) > 1:
            del kept[-2]
        else:
            break
    return text


def to_data(stacks: Iterable[Stack]) -> list[dict[str, Any]]:
    """*stacks* as JSON data."""
    return [asdict(stack) for stack in stacks]


def from_data(data: Any) -> list[Stack]:
    """The reverse of `to_data`."""
    return [
        Stack(
            stack["of"],
            tuple(
                StackFrame(frame["file"], frame["line"], frame["function"], frame["code"]) for frame in stack["frames"]
            ),
            stack["count"],
        )
        for stack in data
    ]

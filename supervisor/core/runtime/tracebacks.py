"""Shortens error texts, so that a traceback shows the application's code.

    text --> our own frames are folded --> too long? other frames are left out --> still too long? its middle is cut

Always true: the start of the text and the frame that raised are kept, and a line in the text marks each omission.

It works on text, so it also shortens errors that other machines and older workers have stored.

Elsewhere: the text that is stored for an exception (core/model/outcome.py); the limit on the errors of earlier attempts
(core/db/schema/constants.py).
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path
from typing import Any, Final

KEPT_START_CHARS: Final = 1000
"""Where the database shortens an error, it keeps this many characters of the start, and as many of the end."""

_PACKAGE: Final = Path(__file__).parents[2].as_posix() + "/"
_LIBRARY_PATH_PARTS: Final = ("/site-packages/", "/dist-packages/", "/lib/python3", "/Lib/", "<frozen")
_INNERMOST_FIRST: Final = "(most recent call first):\n"  # as faulthandler writes the stacks after a crash
_STDLIB_CALL_PATH: Final = re.compile(
    r"/(python3[^/]*|Lib)/(asyncio/|concurrent/|importlib/|threading\.py|contextlib\.py)|<frozen"
)
# A frame with its source lines. Python puts "|" before the lines of an exception group.
_FRAME: Final = re.compile(r'^([ |]+)File "([^"\n]+)", line \d+.*\n(?:\1  (?! *File ").*\n)*', re.MULTILINE)


def shorten_traceback(text: str, max_chars: int | None = None) -> str:
    """Return the error *text* with the frames of pg-supervisor folded into one line per group.

    If it is still longer than *max_chars*, frames are left out: first those of libraries, then the outermost of the
    application. After that, the middle of the text is cut. Chained exceptions and exception groups are handled too.
    """
    parts = _parse(text)
    for is_internal, group in groupby(parts, key=_is_internal):
        frames = [part for part in group if isinstance(part, _Frame)] if is_internal else []
        if any(is_own_file(frame.file) for frame in frames):
            for frame in frames:
                frame.omitted = "of pg-supervisor"
    if max_chars is None:
        return _render(parts)
    optional = [part for part in parts if isinstance(part, _Frame) and not part.raised and not part.omitted]
    for frame in sorted(optional, key=lambda frame: is_application_file(frame.file)):
        if len(_render(parts)) <= max_chars:
            break
        frame.omitted = "of the application" if is_application_file(frame.file) else "of libraries"
    return cut_middle(_render(parts), max_chars)


def cut_middle(text: str, max_chars: int) -> str:
    """Return *text* with at most *max_chars* characters. A mark replaces the middle, if the limit has room for one."""
    if len(text) <= max_chars:
        return text
    room = max_chars - len(_cut_mark(len(text)))
    if room < 2:
        return text[:max_chars]
    start, end = text[: room // 2], text[-(room - room // 2) :]
    return start + _cut_mark(len(text) - room) + end


def with_full_errors(entries: Sequence[Mapping[str, Any]], last_error: str | None) -> list[Mapping[str, Any]]:
    """Return the *entries* of a job's column `errors`, with the full text of *last_error* in the latest one.

    An error that an earlier release truncated gets a line that says so.
    """
    restored = list(entries)
    error_indexes = [index for index, entry in enumerate(entries) if entry.get("error")]
    for index in error_indexes:
        error = str(entries[index]["error"])
        if index == error_indexes[-1] and last_error and last_error[:KEPT_START_CHARS] == error[:KEPT_START_CHARS]:
            error = last_error
        elif len(error) == 2 * KEPT_START_CHARS:  # earlier releases stored only so much of the start
            error += "\n[... the rest was not stored ...]"
        restored[index] = {**entries[index], "error": error}
    return restored


def is_own_file(file: str) -> bool:
    """Whether *file* belongs to pg-supervisor, here or in another installation. The demo counts as an application."""
    path = file.replace("\\", "/")
    relative_path = (
        path.removeprefix(_PACKAGE) if path.startswith(_PACKAGE) else path.partition("-packages/supervisor/")[2]
    )
    return bool(relative_path) and not relative_path.startswith("tools/demo/")


def is_application_file(file: str) -> bool:
    """Whether *file* belongs neither to pg-supervisor, nor to Python, nor to an installed library."""
    path = file.replace("\\", "/")
    return not is_own_file(path) and not any(part in path for part in _LIBRARY_PATH_PARTS)


@dataclass(slots=True)
class _Frame:
    text: str
    indent: str
    file: str
    raised: bool = True
    omitted: str = ""  # whose frame it is, if it is left out


def _parse(text: str) -> list[str | _Frame]:
    """Split *text* into frames and the text between them. Each part ends with a newline."""
    text += "\n"
    parts: list[str | _Frame] = []
    position = 0
    for match in _FRAME.finditer(text):
        if match.start() > position:
            parts.append(text[position : match.start()])
        elif parts and isinstance(parts[-1], _Frame):
            parts[-1].raised = text.endswith(_INNERMOST_FIRST, 0, position - len(parts[-1].text))
        parts.append(frame := _Frame(match[0], match[1], match[2]))
        position = match.end()
        frame.raised = not text.startswith(f"{frame.indent}[", position)  # more frames follow a "[...]" line
    return [*parts, text[position:]]


def _is_internal(part: str | _Frame) -> bool:
    """Whether *part* is a frame of ours, or of the parts of Python through which we call handlers."""
    if isinstance(part, str) or part.raised:
        return False
    return is_own_file(part.file) or _STDLIB_CALL_PATH.search(part.file.replace("\\", "/")) is not None


def _render(parts: Sequence[str | _Frame]) -> str:
    pieces = []
    for owner, group in groupby(parts, key=lambda part: "" if isinstance(part, str) else part.omitted):
        members = list(group)
        if isinstance(first := members[0], _Frame) and owner:
            frames = "1 frame" if len(members) == 1 else f"{len(members)} frames"
            pieces.append(f"{first.indent}[... {frames} {owner} ...]\n")
        else:
            pieces += [member if isinstance(member, str) else member.text for member in members]
    return "".join(pieces)[:-1]


def _cut_mark(chars: int) -> str:
    return f"\n[... {chars} characters left out ...]\n"

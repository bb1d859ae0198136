"""Reads a JSON Lines file once, and keeps its validated payloads in a temporary file if they are too many for memory.

Elsewhere: the command that enqueues them (enqueue_lines.py).
"""

from __future__ import annotations

import codecs
import json
import re
import sys
from array import array
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, nullcontext
from itertools import chain
from tempfile import TemporaryFile
from typing import IO, Final

from supervisor.cli.error_report import CommandFailed, print_notice, usage_error
from supervisor.errors import InvalidJob
from supervisor.model.payload import MAX_PAYLOAD_BYTES, NOT_AN_OBJECT, JsonText, check_json, syntax_problem

_IN_MEMORY_BYTES: Final = 32 * 1024 * 1024
_CHUNK_BYTES: Final = 256 * 1024
_MAX_LINE_CHARS: Final = 3 * MAX_PAYLOAD_BYTES  # an escape such as \u00e9 is stored in a third of its length
_LINE_END: Final = re.compile(r"\r*\n|\r")  # splitlines would also split inside of strings


class PayloadFile:
    """The payloads of the lines that are not empty, by their position from 0.

    Attributes:
        lines: The line number of each payload.
    """

    def __init__(self) -> None:
        self.lines = array("q")
        self._offsets = array("q", [0])
        self._file: IO[bytes] | None = None
        self._file_size = 0  # the bytes before this offset are in the file, and the others in _buffer
        self._buffer = bytearray()
        self._can_write = True

    def __len__(self) -> int:
        return len(self.lines)

    def __getitem__(self, position: int) -> JsonText:
        start, end = self._offsets[position], self._offsets[position + 1]
        if self._file is None or start >= self._file_size:
            return JsonText(self._buffer[start - self._file_size : end - self._file_size], "utf-8")
        self._file.seek(start)
        return JsonText(self._file.read(end - start), "utf-8")

    def size(self, position: int) -> int:
        """The bytes of a payload."""
        return self._offsets[position + 1] - self._offsets[position]

    def append(self, number: int, line: str) -> None:
        """Validate and keep the payload of a line."""
        try:
            data = check_json(line).encode()
        except InvalidJob as error:
            raise bad_line(number, error.field, _format_problem(line) or error.reason) from None
        self._buffer += data
        self._offsets.append(self._file_size + len(self._buffer))
        self.lines.append(number)
        if len(self._buffer) > _IN_MEMORY_BYTES and self._can_write:
            self._move_to_file()

    def close(self) -> None:
        """Delete the temporary file."""
        if self._file is not None:
            self._file.close()

    def _move_to_file(self) -> None:
        try:
            self._file = self._file or TemporaryFile(buffering=0)  # noqa: SIM115 - see close
            written = self._file.write(self._buffer)
            while written < len(self._buffer):
                written += self._file.write(self._buffer[written:])
        except OSError as error:  # containers often have a small or read-only temporary directory
            self._can_write = False
            if self._file is not None:
                self._file.truncate(self._file_size)
            print_notice(
                f"cannot write a temporary file ({error.strerror}), so the lines stay in memory. TMPDIR sets its place"
            )
        else:
            self._file_size += written
            self._buffer.clear()


@contextmanager
def read_payloads(path: str, progress: Callable[[int], None]) -> Iterator[PayloadFile]:
    """Read *path*, or the standard input for -. *progress* gets the number of payloads so far."""
    with closing(PayloadFile()) as payloads:
        for first_number, lines in _read_lines(path):
            for number, line in enumerate(lines, first_number):
                if line.removeprefix("\ufeff").strip():
                    payloads.append(number, line)
            progress(len(payloads))
        yield payloads


def bad_line(number: int, field: str, reason: str) -> CommandFailed:
    """The error for a line that cannot become a job."""
    return usage_error(f"line {number}:", f"{field}: {reason}. No job was enqueued")


def _read_chunks(path: str) -> Iterator[bytes]:
    """Yield the content of *path*, and then an empty chunk."""
    try:
        with nullcontext(sys.stdin.buffer) if path == "-" else open(path, "rb") as file:
            while len(chunk := file.read(_CHUNK_BYTES)) == _CHUNK_BYTES:
                yield chunk
    except OSError as error:
        raise usage_error("--lines", f"{path} cannot be read: {error.strerror}") from None
    yield from (chunk, b"") if chunk else (b"",)


def _read_lines(path: str) -> Iterator[tuple[int, list[str]]]:
    """Yield consecutive lines of UTF-8, UTF-16 or UTF-32 text, with the number of the first."""
    chunks = _read_chunks(path)
    start = next(chunks)
    encoding = json.detect_encoding(start)
    decoder = codecs.getincrementaldecoder(encoding)()
    number, partial_line = 1, list[str]()
    for chunk in chain([start], chunks):
        try:
            text = decoder.decode(chunk, final=not chunk)
        except UnicodeDecodeError as error:
            valid_text = "".join(partial_line) + error.object[: error.start].decode(error.encoding)
            location = f"byte 0x{error.object[error.start]:02x} in line {number + len(_LINE_END.findall(valid_text))}"
            reason = f"is not {encoding.upper().removesuffix('-SIG')} text ({location}): write it in UTF-8"
            raise usage_error("--lines", f"{reason}. No job was enqueued") from None
        end = max(text.rfind("\n"), text.rstrip("\r").rfind("\r")) + 1  # a last \r may be half of a line end
        if end:
            lines = _LINE_END.split("".join(partial_line) + text[:end])[:-1]
            yield number, lines
            number, partial_line = number + len(lines), []
        partial_line.append(text[end:])
        if sum(map(len, partial_line)) > _MAX_LINE_CHARS:
            reason = f"is far above the limit of {MAX_PAYLOAD_BYTES // 2**20} MiB. Write one JSON object on each line"
            raise bad_line(number, "payload", reason)
    yield number, _LINE_END.split("".join(partial_line))


def _format_problem(line: str) -> str | None:
    """Why *line* is not a JSON object, and what to do. None if its format is not the problem."""
    try:
        if isinstance(json.loads(line.removeprefix("\ufeff"), parse_int=str), dict):  # `int` rejects long numbers
            return None
        reason = NOT_AN_OBJECT
    except json.JSONDecodeError as error:
        reason = syntax_problem(error, f"column {error.colno}")
    except RecursionError:
        return None
    return f"{reason}. Write one JSON object on each line"

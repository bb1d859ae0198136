"""Reads a JSON Lines file once, and keeps its validated payloads in a temporary file if they are too many for memory.

Elsewhere: the command that enqueues them (enqueue_lines.py).
"""

import json
import re
import sys
from array import array
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from io import TextIOWrapper
from tempfile import TemporaryFile
from typing import IO, Final

from supervisor.core.model.payload import MAX_PAYLOAD_BYTES, NOT_AN_OBJECT, JsonText, check_json, syntax_problem
from supervisor.errors import InvalidJob
from supervisor.tools.cli.error_report import CommandFailed, print_notice, usage_error

_IN_MEMORY_BYTES: Final = 32 * 1024 * 1024
_MAX_LINE_CHARS: Final = 3 * MAX_PAYLOAD_BYTES  # an escape such as \u00e9 is stored in a third of its length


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
        for number, line in enumerate(_read_lines(path), 1):
            if len(line) > _MAX_LINE_CHARS:
                limit = f"is far above the limit of {MAX_PAYLOAD_BYTES // 2**20} MiB"
                raise bad_line(number, "payload", f"{limit}. Write one JSON object on each line")
            if line.removeprefix("\ufeff").strip():
                payloads.append(number, line.removesuffix("\n"))
            if not number % 1000:
                progress(len(payloads))
        yield payloads


def bad_line(number: int, field: str, reason: str) -> CommandFailed:
    """The error for a line that cannot become a job."""
    return usage_error(f"line {number}:", f"{field}: {reason}. No job was enqueued")


def _read_lines(path: str) -> Iterator[str]:
    try:
        source = sys.stdin.buffer if path == "-" else open(path, "rb")  # noqa: SIM115 - the wrapper closes it
        with TextIOWrapper(source, "utf-8-sig", "surrogateescape") as file:  # so that an error can name its line
            yield from iter(partial(file.readline, _MAX_LINE_CHARS + 1), "")
    except OSError as error:
        raise usage_error("--lines", f"{path} cannot be read: {error.strerror}") from None


def _format_problem(line: str) -> str | None:
    """Why *line* is not a JSON object, and what to do. None if its format is not the problem."""
    if line.startswith(("PK\3\4", '"{')):
        return "is a spreadsheet, or has the quotes of CSV. Save one JSON object on each line, as plain text"
    if re.search("[\0\udc80-\udcff]", line):
        return "is not UTF-8 text: save it as UTF-8"
    try:
        if isinstance(json.loads(line.removeprefix("\ufeff"), parse_int=str), dict):  # `int` rejects long numbers
            return None
        reason = NOT_AN_OBJECT
    except json.JSONDecodeError as error:
        reason = syntax_problem(error, f"column {error.colno}")
    except RecursionError:
        return None
    return f"{reason}. Write one JSON object on each line"

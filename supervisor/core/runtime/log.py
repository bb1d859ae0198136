"""Structured logging, with one line per event.

    log.info("job.released", job_id=41, reason="drain")     events in the past tense, facts as fields

    the supervisor -------+--> add bound fields --> hide passwords --> line --> writer thread --> stderr
    application_log.py ---+

Three functions add fields to later lines:

    bind_process      fields of every line of this process
    bind              fields of the job that runs here; they live in a context variable, so each asyncio task and each
                      handler's thread has its own
    add_field_source  fields that are looked up anew for each line, such as the current span

A line's own fields override bound ones. `copy_to` forwards the lines of jobs, so that they can be stored.

Always true: no line contains a password that `secrets.mask` recognises. Each line is one record. Logging never raises
and, after `configure`, never blocks, not even in a signal handler.

Elsewhere: the writer thread (log_writer.py); limits on repeated events (log_throttle.py); hiding passwords
(secrets.py); counters (metrics); the fields of a job (service/worker/state/run.py).
"""

import atexit
import io
import json
import logging
import multiprocessing.util
import os
import sys
import time
from collections.abc import Callable, Mapping, MutableMapping
from contextlib import suppress
from contextvars import Context, ContextVar
from functools import lru_cache, partial
from itertools import compress
from typing import Any, Final, Literal, TextIO

import structlog

from supervisor.core.runtime.application_log import LineLogger, adopt_root_logger, adopt_structlog
from supervisor.core.runtime.console_line import ConsoleLine
from supervisor.core.runtime.log_throttle import LogThrottle, Outage
from supervisor.core.runtime.log_writer import LogWriter
from supervisor.core.runtime.secrets import HIDDEN, SECRET_KEYWORDS, mask, mask_error, may_hold_password
from supervisor.core.runtime.short_line import ShortLine
from supervisor.core.runtime.suggestions import as_typed
from supervisor.core.runtime.tracebacks import shorten_traceback

__all__ = ["LogThrottle", "Outage"]  # callers use these through this module

MAX_TEXT: Final = 8_000  # characters of one value: enough for a traceback, but not for a dump
MAX_LINE: Final = 64_000

LogLevel = Literal["debug", "info", "warning", "error"]
FieldSource = Callable[[], Mapping[str, Any]]
CopyLine = Callable[[Any, Mapping[str, Any]], None]
_Renderer = Callable[[Any, str, MutableMapping[str, Any]], str | bytes]

_ERROR_FIELDS: Final = frozenset({"error", "exception", "traceback", "stack"})
_SCALARS: Final = frozenset({str, int, float, bool, type(None)})
_PROCESSORS: Final = [structlog.contextvars.merge_contextvars]

_process: dict[str, Any] = {}  # the fields of every line of this process
_bound: ContextVar[tuple[FieldSource, object]] = ContextVar("supervisor_log_fields", default=(dict, None))
_copy_line: CopyLine | None = None
_sources: list[FieldSource] = []


def bind_process(**fields: Any) -> None:
    """Add *fields* to every later line of this process."""
    _process.update(fields)


def bind(fields: FieldSource, owner: object = None) -> None:
    """Add what *fields* returns to every later line of this context: an asyncio task, or a thread.

    Each line calls *fields* when it is written, so a job that logs nothing does not pay for its fields. *owner* is the
    run that these lines belong to.
    """
    _bound.set((fields, owner))


def owner() -> object:
    """The run to which the lines of this context belong; None outside of a job."""
    return _bound.get()[1]


def owner_in(context: Context) -> object:
    """What `owner` returns in *context*."""
    return context.get(_bound, (None, None))[1]


def copy_to(receiver: CopyLine | None) -> None:
    """Call *receiver* for every later line that has an owner, with that owner and the line's own (masked) fields."""
    global _copy_line
    _copy_line = receiver


def add_field_source(fields: FieldSource) -> None:
    """Add what *fields* returns to every later line of this process; each line calls *fields* when it is written."""
    if fields not in _sources:
        _sources.append(fields)


def enabled(level: LogLevel) -> bool:
    """Whether lines of *level* are written. Code that runs for every job asks this before it builds a line."""
    return logging.getLevelNamesMapping()[level.upper()] >= _least


def is_configured() -> bool:
    """Whether `configure` has been called in this process."""
    return _lines is not None


def is_short_format() -> bool:
    """Whether the format is `short`, which has a startup banner and one line per run."""
    return isinstance(_renderer, ShortLine)


def reader_keeps_up() -> bool:
    """Whether the log's reader keeps up. If not, skip unimportant lines to leave room for warnings."""
    return _lines is None or _lines.has_spare_capacity


def _bound_fields() -> dict[str, Any]:
    bound, _ = _bound.get()
    fields = {**_process, **bound()}
    for source in _sources:
        fields.update(source())
    return fields


def get_logger(name: str) -> Any:
    """A logger whose lines carry `logger=name`; may be called before `configure`."""
    return _Logger(name)


def configure(
    format: Literal["auto", "short", "console", "json"] = "auto",
    level: LogLevel = "info",
    stream: TextIO | None = None,
    *,
    adopt: bool = True,
) -> None:
    """Set up logging for this process. A later call replaces an earlier one.

    Args:
        format: auto means short on a terminal (console at the level debug), and json elsewhere.
        stream: A stream with a file descriptor; None means stderr.
        adopt: Pass False before the application is imported, or our handler would disable `logging.basicConfig`.
    """
    global _lines, _renderer, _least
    out = stream or sys.stderr
    out.flush()
    if _lines is not None:
        _lines.close()
    _renderer = _renderer_for(format, level, terminal=out.isatty())
    try:
        descriptor = out.fileno()
    except io.UnsupportedOperation:  # a test runner has put a buffer in the place of stderr
        descriptor = 2
    _lines = LogWriter(descriptor, notice=_dropped_notice)
    _least = getattr(logging, level.upper())
    if adopt:
        adopt_logging()
    # A worker process ends by os._exit, which skips atexit but not this finalizer.
    multiprocessing.util.Finalize(None, flush, exitpriority=100)


def configure_before_fork(format: str, level: str) -> None:
    """Until `configure`, write the supervisor's own lines directly to stderr: a fork server must have no thread."""
    global _renderer, _least, _is_direct
    _renderer = _renderer_for(format, level, terminal=os.isatty(2))
    _least, _is_direct = getattr(logging, level.upper()), True


def _renderer_for(format: str, level: str, *, terminal: bool) -> _Renderer:
    if format == "json" or (format == "auto" and not terminal):
        return _as_json
    if format == "short" or (format == "auto" and level != "debug"):
        return ShortLine(colors=terminal and not os.environ.get("NO_COLOR"))
    return ConsoleLine(colors=terminal)


def adopt_logging() -> None:
    """Route the application's logging into our log. Call this again after code that may have reconfigured it."""
    if not structlog.is_configured():
        structlog.configure(
            _PROCESSORS, structlog.make_filtering_bound_logger(_least), logger_factory=partial(LineLogger, _write)
        )
    adopt_structlog(_write)
    adopt_root_logger(_write, _least)


def flush(timeout: float = 1.0) -> bool:
    """Wait until all lines are written, *timeout* seconds at most. Call it before the process ends."""
    return _lines is None or _lines.flush(timeout)


def dropped_lines() -> int:
    """Lines lost since `configure` because the reader of the log was too slow."""
    return 0 if _lines is None else _lines.dropped


def _masked_repr(value: Any) -> str:
    return mask(repr(value))


def _as_json(_logger: Any, _method: str, fields: MutableMapping[str, Any]) -> str:
    try:
        return _encode(fields)
    except ValueError:  # JSON has no NaN and no Infinity, so they become texts
        return _encode(json.loads(json.dumps(fields, default=_masked_repr), parse_constant=str))


_encode = json.JSONEncoder(default=_masked_repr, ensure_ascii=False, allow_nan=False).encode
_lines: LogWriter | None = None  # the writer, once `configure` has been called
_least = logging.INFO  # the minimum level that is written
_is_direct = False
_renderer: _Renderer = _as_json
atexit.register(flush)


class _Logger:
    """The supervisor's own logger. After `configure`, it ignores the application's structlog configuration."""

    def __init__(self, name: str) -> None:
        self._sink = LineLogger(_write, name)

    def __getattr__(self, method: str) -> Any:
        if _lines is None and not _is_direct:
            return getattr(structlog.get_logger(self._sink.name), method)
        logger_class: Any = structlog.make_filtering_bound_logger(_least)
        return getattr(logger_class(self._sink, _PROCESSORS, {}), method)


def _write(fields: dict[str, Any]) -> None:
    if logging.getLevelNamesMapping().get(fields["level"].upper(), _least) < _least:
        return
    if _lines is not None:
        _lines.put(_render(fields))
    elif _is_direct and (line := _render(fields)):
        with suppress(OSError):  # the log has no reader
            os.write(2, f"{line}\n".encode(errors="backslashreplace"))


def _dropped_notice(lines: int) -> str:
    return _render({"event": "log.dropped", "level": "warning", "lines": lines})


def _render(fields: MutableMapping[str, Any]) -> str:
    """One line of *fields*. Tracebacks become text first, so that the passwords in them are hidden too."""
    try:
        fields["timestamp"] = _timestamp()
        if "exc_info" in fields:
            fields = structlog.processors.format_exc_info(None, "", fields)
        if "remedy" in fields and isinstance(fields["remedy"], str):
            fields["remedy"] = as_typed(fields["remedy"])
        # Duplicate keys keep their first position and their last value.
        clean = {"timestamp": None, "level": None, "event": None, **fields, **_bound_fields(), **fields}
        if "event" not in fields:
            del clean["event"]
        if not _needs_no_cleaning(clean):
            clean = {_clean_name(key): _clean(key, value) for key, value in clean.items()}
            fields = {key: clean[key] for key in map(_clean_name, fields)}
        if _copy_line is not None and (owner := _bound.get()[1]) is not None:
            _copy_line(owner, fields)
        line = _renderer(None, "", clean)
        if len(line) > MAX_LINE:
            core_fields: dict[str, Any] = {
                key: clean[key] for key in ("event", "level", "timestamp", "logger") if key in clean
            }
            line = _renderer(None, "", {**core_fields, "too_long": len(line)})
    except Exception as error:  # the renderer failed
        line = _renderer(None, "", {"event": "log.failed", "level": "error", "error": type(error).__name__})
    return line if isinstance(line, str) else line.decode()


def _timestamp() -> str:
    second, microseconds = divmod(time.time_ns() // 1_000, 1_000_000)
    return f"{_format_second(second)}.{microseconds:06d}Z"


@lru_cache(maxsize=1)
def _format_second(since_epoch: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(since_epoch))


def _needs_no_cleaning(fields: Mapping[str, Any]) -> bool:
    """Fast path: whether `_clean` would change none of *fields*. One scan of all strings decides this."""
    values = fields.values()
    is_text = _which_are_strings(tuple(fields), tuple(map(type, values)))
    if is_text is None:
        return False
    texts = "\n".join(compress(values, is_text))
    return len(texts) <= MAX_TEXT and not may_hold_password(texts)


@lru_cache(maxsize=256)
def _which_are_strings(names: tuple[object, ...], types: tuple[type, ...]) -> tuple[bool, ...] | None:
    """Return which of these fields are strings, or None if a name or a type already requires `_clean`."""
    if _SCALARS.issuperset(types) and SECRET_KEYWORDS.isdisjoint(names) and "".join(map(str, names)).isidentifier():
        return tuple(value_type is str for value_type in types)
    return None


def _clean_name(key: object) -> str:
    """Mask passwords in a field's name. Identifiers are never masked, because log consumers rely on them."""
    return name if (name := str(key)).isidentifier() else mask(name)


def _clean(key: str, value: Any, depth: int = 0) -> Any:
    if key in SECRET_KEYWORDS:
        return HIDDEN
    if value is None or isinstance(value, (bool, int, float)):
        return value
    if isinstance(value, Mapping) and depth < 4:
        return {mask(str(k)): _clean(str(k), v, depth + 1) for k, v in value.items()}
    if isinstance(value, (list, tuple)) and depth < 4:
        return [_clean("", item, depth + 1) for item in value]
    try:
        text = value if isinstance(value, str) else str(value)
        length = len(text)
        if length > MAX_TEXT and key in ("traceback", "exception", "stack"):  # these end with the line that raised
            return shorten_traceback(mask_error(text), MAX_TEXT)
        # Mask twice as much as is kept: a cut through a password would leave half of it readable.
        text = (mask_error if key in _ERROR_FIELDS or isinstance(value, BaseException) else mask)(text[: 2 * MAX_TEXT])
    except Exception as error:  # a handler may log its own types, and their __str__ may fail
        return f"<{type(value).__name__} whose text failed with {type(error).__name__}>"
    return text if length <= MAX_TEXT else text[:MAX_TEXT] + f"... [cut: {length} characters]"

"""Structured logs: one line per event.

    log.info("job.released", job_id=41, reason="drain")     events in the past tense, facts as fields

    structlog ------------+--> add bound fields --> hide passwords --> line --> writer thread --> stderr
    standard `logging` ---+

Three functions bind fields that later lines then carry:

    bind_process  fields of every line of this process
    bind          fields of the job that runs here; they live in a context variable, so each asyncio task and each
                  handler's thread has its own
    add_source    fields that are looked up anew for each line, such as the current span

If a line sets a field itself, that value wins over a bound one. `copy_to` hands on the lines of jobs, to be stored.

Always true: no line contains a password that `secrets.mask` recognises. Each line is one record. Logging never raises
and never blocks, not even in a signal handler.

Elsewhere: the writer thread (log_writer.py); limits on repeated events (log_throttle.py); hiding passwords
(secrets.py); counters (metrics); the fields of a job (worker/run.py).
"""

from __future__ import annotations

import atexit
import json
import logging
import multiprocessing.util
import os
import sys
import threading
import time
from collections.abc import Callable, Mapping, MutableMapping
from contextvars import Context, ContextVar
from functools import lru_cache
from itertools import compress
from typing import Any, Final, Literal, TextIO

from supervisor.runtime.console_line import ConsoleLine
from supervisor.runtime.lean_structlog import structlog
from supervisor.runtime.log_throttle import LogThrottle, Outage
from supervisor.runtime.log_writer import LogWriter
from supervisor.runtime.secrets import HIDDEN, SECRET_KEYWORDS, mask, may_hold_password
from supervisor.runtime.short_line import ShortLine

__all__ = [
    "LogThrottle",
    "Outage",
    "add_source",
    "adopt_logging",
    "adopt_uncaught_errors",
    "bind",
    "bind_process",
    "configure",
    "copy_to",
    "dropped_lines",
    "enabled",
    "flush",
    "get_logger",
    "is_short",
    "keeps_up",
    "mask",
    "owner",
]

MAX_TEXT: Final = 8_000  # characters of one value: enough for a traceback, but not for a dump
MAX_LINE: Final = 64_000

LogLevel = Literal["debug", "info", "warning", "error"]
FieldSource = Callable[[], Mapping[str, Any]]
Keep = Callable[[Any, Mapping[str, Any]], None]

_SCALARS: Final = frozenset({str, int, float, bool, type(None)})
_STANDARD: Final = frozenset(vars(logging.makeLogRecord({}))) | {
    "message",
    "asctime",
}  # the attributes of a record that do not come from `extra=`

_process: dict[str, Any] = {}
_bound: ContextVar[tuple[FieldSource, object]] = ContextVar("supervisor_log_fields", default=(dict, None))
_keep: Keep | None = None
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


def copy_to(keep: Keep | None) -> None:
    """Call *keep* with the owner of every later line that has one, and with the line's own fields, passwords hidden."""
    global _keep
    _keep = keep


def add_source(fields: FieldSource) -> None:
    """Add what *fields* returns to every later line of this process; each line calls *fields* when it is written."""
    if fields not in _sources:
        _sources.append(fields)


def enabled(level: LogLevel) -> bool:
    """Whether lines of *level* are written. Code that runs for every job asks this before it builds a line."""
    return logging.getLevelNamesMapping()[level.upper()] >= _least


def is_short() -> bool:
    """Whether the format is `short`. Then the start has lines of its own, and each job has one."""
    return isinstance(_renderer, ShortLine)


def keeps_up() -> bool:
    """Whether the reader of the log keeps up. If not, lines of little worth must leave the room to warnings."""
    return _lines is None or _lines.keeps_up


def _bound_fields() -> dict[str, Any]:
    bound, _ = _bound.get()
    found = {**_process, **bound()}
    for source in _sources:
        found.update(source())
    return found


def get_logger(name: str) -> Any:
    """A logger whose lines carry `logger=name`; may be called before `configure`."""
    return structlog.get_logger(name)


def configure(
    format: Literal["auto", "short", "console", "json"] = "auto", level: LogLevel = "info", stream: TextIO | None = None
) -> None:
    """Set up the logging of this process; a later call replaces an earlier one.

    Args:
        format: auto means short on a terminal (console at the level debug), and json elsewhere.
        stream: A stream with a file descriptor; None means stderr.
    """
    global _lines, _renderer, _least
    out = stream or sys.stderr
    out.flush()
    terminal = out.isatty()
    if _lines is not None:
        _lines.close()
    if format == "json" or (format == "auto" and not terminal):
        _renderer = _as_json
    elif format == "short" or (format == "auto" and level != "debug"):
        _renderer = ShortLine(colors=terminal and not os.environ.get("NO_COLOR"))
    else:
        _renderer = ConsoleLine(colors=terminal)
    _lines = LogWriter(out.fileno(), notice=_dropped_notice)
    _least = getattr(logging, level.upper())
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            lambda logger, _method, event: _render({**event, "logger": logger.name}),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(_least),
        logger_factory=_Sink,
        cache_logger_on_first_use=False,
    )
    adopt_logging()
    # A worker process ends by os._exit, which skips atexit but not this finalizer.
    multiprocessing.util.Finalize(None, flush, exitpriority=100)


def adopt_logging() -> None:
    """Write the records of the standard library's root logger as lines of this log too.

    A project's own handlers for a file or an exporter stay. Handlers that write to stdout or stderr are removed: they
    would write each line a second time, with its passwords. Call this again after code that may have configured
    `logging`.
    """
    root = logging.getLogger()
    of_project = [handler for handler in root.handlers if not isinstance(handler, _StandardLibrary)]
    kept = [handler for handler in of_project if not _writes_to_terminal(handler)]
    root.handlers[:] = [_StandardLibrary(_least), *kept]
    root.setLevel(min(_least, root.level) if kept and root.level else _least)


def _writes_to_terminal(handler: logging.Handler) -> bool:
    """Whether *handler* writes to stdout or stderr."""
    stream = getattr(handler, "stream", None)
    if isinstance(handler, logging.FileHandler) or stream is None:
        return False
    if stream in (sys.stdout, sys.stderr):
        return True
    try:
        return stream.fileno() in (1, 2)
    except (AttributeError, OSError, ValueError):  # the stream has no descriptor, or it is closed
        return False


def adopt_uncaught_errors() -> None:
    """Log uncaught errors of threads and finalizers, and warnings, which Python would otherwise print to stderr.

    So each of them is one record, without passwords.
    """
    log = get_logger("python")

    def in_thread(args: threading.ExceptHookArgs) -> None:
        if args.exc_type is not SystemExit:
            error = (args.exc_type, args.exc_value, args.exc_traceback)
            log.error("thread.failed", thread=args.thread.name if args.thread else None, exc_info=error)

    def unraisable(args: sys.UnraisableHookArgs) -> None:
        error = (args.exc_type, args.exc_value, args.exc_traceback)
        log.error("error.unraisable", where=args.err_msg or repr(args.object), exc_info=error)

    threading.excepthook = in_thread
    sys.unraisablehook = unraisable
    logging.captureWarnings(True)


def flush(timeout: float = 1.0) -> bool:
    """Wait until all lines are written, *timeout* seconds at most. Call it before the process ends."""
    return _lines is None or _lines.flush(timeout)


def dropped_lines() -> int:
    """Lines lost since `configure` because the reader of the log was too slow."""
    return 0 if _lines is None else _lines.dropped


def _plain(value: Any) -> str:
    return mask(repr(value))


def _as_json(_logger: Any, _method: str, fields: MutableMapping[str, Any]) -> str:
    try:
        return _encode(fields)
    except ValueError:  # JSON has no NaN and no Infinity, so they become texts
        return _encode(json.loads(json.dumps(fields, default=_plain), parse_constant=str))


_encode = json.JSONEncoder(default=_plain, ensure_ascii=False, allow_nan=False).encode
_lines: LogWriter | None = None
_least = logging.INFO
_renderer: Callable[[Any, str, MutableMapping[str, Any]], str | bytes] = _as_json
atexit.register(flush)


class _Sink:
    """The object that structlog's loggers write their lines to."""

    def __init__(self, name: str = "") -> None:
        self.name = name

    def msg(self, line: str) -> None:
        if _lines is not None:
            _lines.put(line)

    debug = info = warning = warn = error = critical = exception = fatal = log = msg


class _StandardLibrary(logging.Handler):
    def handle(self, record: logging.LogRecord) -> bool:
        if self.filters:
            return super().handle(record)
        self.emit(record)  # it needs no lock
        return True

    def emit(self, record: logging.LogRecord) -> None:
        fields: dict[str, Any] = {"event": record.msg, "level": record.levelname.lower(), "logger": record.name}
        try:
            fields["event"] = record.getMessage()
        except Exception as error:  # the caller must not fail over its log line
            fields |= {"args": record.args, "not_formatted": type(error).__name__}
        if record.exc_info:
            fields["exc_info"] = record.exc_info
        if record.stack_info:
            fields["stack"] = record.stack_info
        if not _STANDARD.issuperset(vars(record)):
            for key, value in vars(record).items():  # the fields of `extra=`
                if key not in _STANDARD:
                    fields.setdefault(key, value)
        if _lines is not None:
            _lines.put(_render(fields))


def _dropped_notice(lines: int) -> str:
    return _render({"event": "log.dropped", "level": "warning", "lines": lines})


def _render(fields: MutableMapping[str, Any]) -> str:
    """One line of *fields*. Tracebacks become text first, so that the passwords in them are hidden too."""
    try:
        fields["timestamp"] = _now()
        if "exc_info" in fields:
            fields = structlog.processors.format_exc_info(None, "", fields)
        # A field keeps the place of its first mention, and the value of its last.
        clean = {"timestamp": None, "level": None, "event": None, **fields, **_bound_fields(), **fields}
        if "event" not in fields:
            del clean["event"]
        if not _harmless(clean):
            clean = {_name(key): _clean(key, value) for key, value in clean.items()}
            fields = {key: clean[key] for key in map(_name, fields)}
        if _keep is not None and (owner := _bound.get()[1]) is not None:
            _keep(owner, fields)
        line = _renderer(None, "", clean)
        if len(line) > MAX_LINE:
            kept: dict[str, Any] = {
                key: clean[key] for key in ("event", "level", "timestamp", "logger") if key in clean
            }
            line = _renderer(None, "", {**kept, "too_long": len(line)})
    except Exception as error:  # the renderer failed
        line = _renderer(None, "", {"event": "log.failed", "level": "error", "error": type(error).__name__})
    return line if isinstance(line, str) else line.decode()


def _now() -> str:
    second, microseconds = divmod(time.time_ns() // 1_000, 1_000_000)
    return f"{_second(second)}.{microseconds:06d}Z"


@lru_cache(maxsize=1)
def _second(since_epoch: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(since_epoch))


def _harmless(fields: Mapping[str, Any]) -> bool:
    """Whether `_clean` would change none of *fields*. Most lines are like that, and one look at all texts shows it."""
    values = fields.values()
    is_text = _texts_among(tuple(fields), tuple(map(type, values)))
    if is_text is None:
        return False
    texts = "\n".join(compress(values, is_text))
    return len(texts) <= MAX_TEXT and not may_hold_password(texts)


@lru_cache(maxsize=256)
def _texts_among(names: tuple[object, ...], types: tuple[type, ...]) -> tuple[bool, ...] | None:
    """Which fields of a line of this form are texts. None if a name or a type alone calls for `_clean`."""
    if _SCALARS.issuperset(types) and SECRET_KEYWORDS.isdisjoint(names) and "".join(map(str, names)).isidentifier():
        return tuple(one is str for one in types)
    return None


def _name(key: object) -> str:
    """The name of a field, without passwords. Plain words stay, even if a password is the same: programs read them."""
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
        # Mask twice as much as is kept: a cut through a password would leave half of it readable.
        text = mask(text[: 2 * MAX_TEXT])
    except Exception as error:  # a handler may log its own types, and their __str__ may fail
        return f"<{type(value).__name__} whose text failed with {type(error).__name__}>"
    return text if length <= MAX_TEXT else text[:MAX_TEXT] + f"... [cut: {length} characters]"

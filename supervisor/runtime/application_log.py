"""Routes the application's logging into the supervisor's log, after applying the application's own configuration.

    logging    --> its levels, filters and formatters --+--> the fields of a line (log.py)
    structlog  --> its level and processors ------------+

Always true: only the final write to stdout or stderr is replaced, because it could block or expose passwords. In this
module, a *terminal* is stdout or stderr, or a logging handler that writes to one of them.
"""

import contextlib
import copy
import io
import json
import logging
import os
import sys
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any, Final

import structlog

Write = Callable[[dict[str, Any]], None]

_NOT_EXTRA: Final = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime"}
_NOT_CHOSEN: Final = logging.WARNING - 1
"""Acts like the root logger's default level, but lets us detect whether the application has set a level."""
_PRINTING: Final = (structlog.PrintLoggerFactory, structlog.WriteLoggerFactory, structlog.BytesLoggerFactory)
_LAYOUTS: Final = (structlog.dev.ConsoleRenderer, structlog.processors.KeyValueRenderer)
_LEVELS: Final = {"msg": "info", "warn": "warning", "exception": "error", "fatal": "critical"}
_apart: Final[list[logging.Logger]] = []
_logger_named: Final = lru_cache(maxsize=256)(logging.getLogger)  # without the lock that all threads share


class LineLogger:
    """The logger behind structlog's processors. Each method is named after a level."""

    def __init__(self, write: Write, name: str = "", *_: object) -> None:
        self._write = write
        self.name = name

    def __getattr__(self, method: str) -> Callable[..., None]:
        if (level := _LEVELS.get(method, method)).upper() not in logging.getLevelNamesMapping():
            raise AttributeError(method)
        return partial(self._line, level)

    def _line(self, level: str, text: str | bytes | None = None, /, **fields: Any) -> None:
        self._write({**(fields if text is None else _fields_in(text)), "level": level, "logger": self.name})


def adopt_structlog(write: Write) -> None:
    """Call *write* with what structlog would print."""
    config = structlog.get_config()
    factory, processors = config["logger_factory"], config["processors"]
    if type(factory) in _PRINTING and all(file is None or _is_terminal(file) for file in vars(factory).values()):
        kept = [
            processor for processor in processors if type(processor) not in _LAYOUTS or processor is not processors[-1]
        ]
        structlog.configure(processors=kept, logger_factory=partial(LineLogger, write))


def adopt_root_logger(write: Write, least: int) -> None:
    """Call *write* with the records of the root logger, from the level *least* on."""
    root = logging.getLogger()
    ours = _take_terminals(root, write)
    untouched = root.level == ours.level and not ours.terminals and not any(map(_has_output, root.handlers))
    if untouched or root.level == _NOT_CHOSEN:
        root.setLevel(least)
    _install(root, ours, least)
    _drop_djangos_console()
    for logger in _apart:
        if not logger.propagate:
            _install(logger, _take_terminals(logger, write), least)


def _drop_djangos_console() -> None:
    """Remove the console handler of Django's default logging, whose records also reach the root logger."""
    if (django_log := sys.modules.get("django.utils.log")) and (logger := logging.getLogger("django")).propagate:
        for handler in logger.handlers[:]:
            is_plain = (
                type(handler) is logging.StreamHandler and handler.formatter is None and _is_terminal(handler.stream)
            )
            if is_plain and [type(each) for each in handler.filters] == [django_log.RequireDebugTrue]:
                logger.removeHandler(handler)


def stricter_setting(least: int) -> str | None:
    """Describe a setting of the application that hides lines of the level *least*. Call this after adoption."""
    terminals = _root_terminals()
    if terminals and all(map(_debug_only_filters, terminals)):
        return "has the filter RequireDebugTrue on its console handler, and DEBUG is off"
    if (
        level := max(logging.root.level, min((terminal.level for terminal in terminals), default=logging.NOTSET))
    ) > least:
        return f"has set the root logger or its console handler to {logging.getLevelName(level)}"
    if (level := _structlog_level()) > least:
        return f"has set the level of structlog to {logging.getLevelName(level)}"
    return None


def lower_levels(least: int) -> None:
    """Override each setting that `stricter_setting` would report. Other filters stay, because they may hide secrets."""
    logging.root.setLevel(min(logging.root.level, least))
    terminals = _root_terminals()
    if terminals and all(map(_debug_only_filters, terminals)):
        for log_filter in _debug_only_filters(terminals[0]):
            terminals[0].removeFilter(log_filter)
    for handler in terminals:
        handler.setLevel(min(handler.level, least))
    if _structlog_level() > least:
        structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(least))


def _debug_only_filters(handler: logging.Handler) -> list[Any]:
    """The filters with which Django turns *handler* off, because DEBUG is off."""
    if (django_log := sys.modules.get("django.utils.log")) is None:
        return []
    filters: list[Any] = handler.filters
    return [
        log_filter
        for log_filter in filters
        if isinstance(log_filter, django_log.RequireDebugTrue) and not log_filter.filter(None)
    ]


def _structlog_level() -> int:
    wrapper = structlog.get_config()["wrapper_class"]
    levels = (logging.INFO, logging.WARNING, logging.ERROR, logging.CRITICAL)
    return next((level for level in levels if wrapper is structlog.make_filtering_bound_logger(level)), logging.NOTSET)


def _root_terminals() -> list[logging.Handler]:
    return [own for handler in logging.root.handlers if isinstance(handler, _Records) for own in handler.terminals]


def adopt_too(logger: logging.Logger) -> None:
    """Treat *logger* like the root logger, if it does not propagate its records."""
    _apart.append(logger)


def _take_terminals(logger: logging.Logger, write: Write) -> "_Records":
    ours = next((handler for handler in logger.handlers if isinstance(handler, _Records)), None) or _Records(write)
    for handler in [handler for handler in logger.handlers if _is_terminal(getattr(handler, "stream", None))]:
        logger.removeHandler(handler)
        ours.terminals.append(handler)
    return ours


def _install(logger: logging.Logger, ours: "_Records", least: int) -> None:
    ours.setLevel(least)
    others = [handler for handler in logger.handlers if handler is not ours]
    # A filter may change the record, so it has to come first.
    logger.handlers[:] = sorted([ours, *others], key=lambda handler: handler is ours or not handler.filters)


def leave_root_logger() -> None:
    """Call this before the application is imported, so that `logging.basicConfig` works as in a plain program."""
    root = logging.getLogger()
    root.handlers[:] = [
        own for handler in root.handlers for own in (handler.terminals if isinstance(handler, _Records) else [handler])
    ]
    if root.level == logging.WARNING and not root.handlers:
        root.setLevel(_NOT_CHOSEN)


class _Records(logging.Handler):
    """Our handler on the root logger. It replaces `terminals`, the application's handlers for stdout and stderr."""

    def __init__(self, write: Write) -> None:
        super().__init__(logging.WARNING)
        self._write = write
        self.terminals: list[logging.Handler] = []

    def handle(self, record: logging.LogRecord) -> bool:
        """Write *record* without taking this handler's lock, so that a signal handler may log."""
        for handler in self.terminals or (None,):
            if (passed := _passed(handler, record)) and (passed := _passed(self, passed)):
                try:
                    fields = self._fields(passed, handler)
                except Exception as error:  # never fail the caller, and never log unredacted data instead
                    fields = {"event": "log.failed", "error": type(error).__name__}
                if fields:
                    self._write({**fields, "level": passed.levelname.lower(), "logger": passed.name})
                    return True
        return False

    def _fields(self, record: logging.LogRecord, terminal: logging.Handler | None) -> dict[str, Any]:
        if isinstance(terminal, logging.StreamHandler) and _is_own(terminal.stream):
            with terminal.lock or contextlib.nullcontext():
                terminal.emit(record)  # the wrapper may redact, so we write no line of our own
            return {}
        if isinstance(terminal, logging.StreamHandler) and type(terminal).__module__ != "logging":
            return _fields_in(_written_by(terminal, record))
        others = [] if terminal else _other_handlers(record)
        if behind := others and _behind_queues(others):  # their filters see only a copy, in another thread
            record = copy.copy(record)
            record.msg, record.args = record.getMessage(), None
            for displaced in behind:
                answer: object = displaced.filter(record)
                record = answer if isinstance(answer, logging.LogRecord) else record
        for handler in [self, terminal] if terminal else [self, *filter(_has_output, others), *behind]:
            if handler.formatter is not None and type(handler.formatter) is not logging.Formatter:  # it may redact
                return _fields_in(handler.format(record))
        fields: dict[str, Any] = {}
        if not _NOT_EXTRA.issuperset(vars(record)):
            fields = {key: value for key, value in vars(record).items() if key not in _NOT_EXTRA}
        try:
            fields["event"] = record.getMessage()
        except Exception as error:
            fields |= {"event": record.msg, "args": record.args, "not_formatted": type(error).__name__}
        if record.exc_text:
            fields["exception"] = record.exc_text
        elif record.exc_info:
            fields["exc_info"] = record.exc_info
        if record.stack_info:
            fields["stack"] = record.stack_info
        return fields


def _passed(handler: logging.Handler | None, record: logging.LogRecord) -> logging.LogRecord | None:
    """Apply the level and filters of *handler*. Returns the resulting record, or None if it is dropped."""
    answer: object = handler is None or (record.levelno >= handler.level and handler.filter(record))
    return answer if isinstance(answer, logging.LogRecord) else record if answer else None


def _written_by(handler: "logging.StreamHandler[Any]", record: logging.LogRecord) -> str:
    """Capture the output of a custom handler class, which may redact data in `emit`."""
    if "stream" not in vars(handler):  # its stream cannot be replaced
        return handler.format(record)
    with handler.lock or contextlib.nullcontext():
        before = handler.setStream(text := io.StringIO())
        try:
            handler.emit(record)
        finally:
            handler.setStream(before)
    return text.getvalue().removesuffix(handler.terminator)


def _fields_in(text: str | bytes) -> dict[str, Any]:
    """The fields of a line that the application has rendered: those of a JSON object, or else the text as the event."""
    with contextlib.suppress(ValueError):
        if isinstance(fields := json.loads(text), dict):
            return {"event": fields.get("message", ""), **fields}
    return {"event": text.decode(errors="replace") if isinstance(text, bytes) else text} if text else {}


def _other_handlers(record: logging.LogRecord) -> list[logging.Handler]:
    """The application's handlers on the logger of *record* and on its ancestors."""
    found = []
    logger: logging.Logger | None = _logger_named(record.name)
    while logger is not None:
        for handler in logger.handlers:
            if type(handler) is not _Records:
                found.append(handler)  # noqa: PERF401 - a comprehension would cost a call for each logger
        logger = logger.parent
    return found


def _behind_queues(handlers: list[logging.Handler]) -> list[logging.Handler]:
    listeners = (getattr(handler, "listener", None) for handler in handlers)
    return [handler for listener in listeners for handler in getattr(listener, "handlers", ())]


def _has_output(handler: logging.Handler) -> bool:
    if isinstance(handler, logging.FileHandler):
        return handler.baseFilename != os.devnull
    in_memory = isinstance(getattr(handler, "stream", None), io.StringIO)
    return not in_memory and not isinstance(handler, logging.NullHandler | _Records)


def _is_own(stream: object) -> bool:
    """Whether *stream* is the application's wrapper around stdout or stderr."""
    of_python = type(stream).__module__.partition(".")[0] in sys.stdlib_module_names
    return not of_python and stream not in (sys.stdout, sys.stderr)


def _is_terminal(stream: Any) -> bool:
    """Whether *stream* is stdout or stderr."""
    try:
        return stream is not None and (stream in (sys.stdout, sys.stderr) or stream.fileno() in (1, 2))
    except (AttributeError, OSError, ValueError):  # the stream has no descriptor, or it is closed
        return False

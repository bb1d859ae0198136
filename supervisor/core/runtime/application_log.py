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

_STANDARD_RECORD_FIELDS: Final = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime"}
_UNSET_LEVEL: Final = logging.WARNING - 1
"""Acts like the root logger's default level, but lets us detect whether the application has set a level."""
_PRINTING_FACTORIES: Final = (structlog.PrintLoggerFactory, structlog.WriteLoggerFactory, structlog.BytesLoggerFactory)
_TEXT_RENDERERS: Final = (structlog.dev.ConsoleRenderer, structlog.processors.KeyValueRenderer)
_LEVEL_ALIASES: Final = {"msg": "info", "warn": "warning", "exception": "error", "fatal": "critical"}
_HTTP_CLIENTS: Final = ("httpx", "httpcore", "httpx2", "httpcore2", "hpack", "urllib3", "botocore")
"""Below WARNING, these log the URLs or headers of requests, which often contain credentials."""
_extra_loggers: Final[list[logging.Logger]] = []
_logger_named: Final = lru_cache(maxsize=256)(logging.getLogger)  # without the lock that all threads share


class LineLogger:
    """The logger behind structlog's processors. Each method is named after a level."""

    def __init__(self, write: Write, name: str = "", *_: object) -> None:
        self._write = write
        self.name = name

    def __getattr__(self, method: str) -> Callable[..., None]:
        if (level := _LEVEL_ALIASES.get(method, method)).upper() not in logging.getLevelNamesMapping():
            raise AttributeError(method)
        return partial(self._write_line, level)

    def _write_line(self, level: str, text: str | bytes | None = None, /, **fields: Any) -> None:
        self._write({**(fields if text is None else _parse_fields(text)), "level": level, "logger": self.name})


def adopt_structlog(write: Write) -> None:
    """Call *write* with what structlog would print."""
    config = structlog.get_config()
    factory, processors = config["logger_factory"], config["processors"]
    prints = type(factory) in _PRINTING_FACTORIES
    if prints and all(file is None or _is_terminal(file) for file in vars(factory).values()):
        kept = [
            processor
            for processor in processors
            if type(processor) not in _TEXT_RENDERERS or processor is not processors[-1]
        ]
        structlog.configure(processors=kept, logger_factory=partial(LineLogger, write))


def adopt_root_logger(write: Write, min_level: int) -> None:
    """Call *write* with the records of the root logger, from the level *min_level* on."""
    root = logging.getLogger()
    bridge = _take_terminals(root, write)
    untouched = root.level == bridge.level and not bridge.terminals and not any(map(_has_output, root.handlers))
    if untouched or root.level == _UNSET_LEVEL:
        root.setLevel(min_level)
        quiet_http_clients(min_level)
    _install(root, bridge, min_level)
    _drop_djangos_console()
    for logger in _extra_loggers:
        if not logger.propagate:
            _install(logger, _take_terminals(logger, write), min_level)


def quiet_http_clients(root_level: int) -> None:
    """Call this when we set the root logger's level. HTTP clients stay at WARNING, unless they have their own level."""
    for logger in map(logging.getLogger, _HTTP_CLIENTS):
        if root_level < logging.WARNING and not logger.level:
            logger.setLevel(logging.WARNING)


def _drop_djangos_console() -> None:
    """Remove the console handler of Django's default logging, whose records also reach the root logger."""
    if (django_log := sys.modules.get("django.utils.log")) and (logger := logging.getLogger("django")).propagate:
        for handler in logger.handlers[:]:
            is_plain = (
                type(handler) is logging.StreamHandler and handler.formatter is None and _is_terminal(handler.stream)
            )
            if is_plain and [type(log_filter) for log_filter in handler.filters] == [django_log.RequireDebugTrue]:
                logger.removeHandler(handler)


def stricter_setting(min_level: int) -> str | None:
    """Describe a setting of the application that hides lines of the level *min_level*. Call this after adoption."""
    terminals = _root_terminals()
    if terminals and all(map(_debug_only_filters, terminals)):
        return "has the filter RequireDebugTrue on its console handler, and DEBUG is off"
    terminal_level = min((terminal.level for terminal in terminals), default=logging.NOTSET)
    if (level := max(logging.root.level, terminal_level)) > min_level:
        return f"has set the root logger or its console handler to {logging.getLevelName(level)}"
    if (level := _structlog_level()) > min_level:
        return f"has set the level of structlog to {logging.getLevelName(level)}"
    return None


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
    return [
        original
        for handler in logging.root.handlers
        if isinstance(handler, BridgeHandler)
        for original in handler.terminals
    ]


def adopt_logger(logger: logging.Logger) -> None:
    """Treat *logger* like the root logger, if it does not propagate its records."""
    _extra_loggers.append(logger)


def _take_terminals(logger: logging.Logger, write: Write) -> BridgeHandler:
    existing = next((handler for handler in logger.handlers if isinstance(handler, BridgeHandler)), None)
    bridge = existing or BridgeHandler(write)
    for handler in [handler for handler in logger.handlers if _is_terminal(getattr(handler, "stream", None))]:
        logger.removeHandler(handler)
        bridge.terminals.append(handler)
    return bridge


def _install(logger: logging.Logger, bridge: BridgeHandler, min_level: int) -> None:
    bridge.setLevel(min_level)
    other_handlers = [handler for handler in logger.handlers if handler is not bridge]
    # A filter may change the record, so it has to come first.
    logger.handlers[:] = sorted([bridge, *other_handlers], key=lambda handler: handler is bridge or not handler.filters)


def leave_root_logger() -> None:
    """Call this before the application is imported, so that `logging.basicConfig` works as in a plain program."""
    root = logging.getLogger()
    root.handlers[:] = [
        original
        for handler in root.handlers
        for original in (handler.terminals if isinstance(handler, BridgeHandler) else [handler])
    ]
    if root.level == logging.WARNING and not root.handlers:
        root.setLevel(_UNSET_LEVEL)


class BridgeHandler(logging.Handler):
    """Our handler on the root logger. It replaces `terminals`, the application's handlers for stdout and stderr."""

    def __init__(self, write: Write) -> None:
        super().__init__(logging.WARNING)
        self._write = write
        self.terminals: list[logging.Handler] = []

    def handle(self, record: logging.LogRecord) -> bool:
        """Write *record* without taking this handler's lock, so that a signal handler may log."""
        for handler in self.terminals or (None,):
            if (filtered := _apply_filters(handler, record)) and (filtered := _apply_filters(self, filtered)):
                try:
                    fields = self._fields(filtered, handler)
                except Exception as error:  # never fail the caller, and never log unredacted data instead
                    fields = {"event": "log.failed", "error": type(error).__name__}
                if fields:
                    self._write({**fields, "level": filtered.levelname.lower(), "logger": filtered.name})
                    return True
        return False

    def _fields(self, record: logging.LogRecord, terminal: logging.Handler | None) -> dict[str, Any]:
        if isinstance(terminal, logging.StreamHandler) and _is_application_wrapper(terminal.stream):
            with terminal.lock or contextlib.nullcontext():
                terminal.emit(record)  # the wrapper may redact, so we write no line of our own
            return {}
        if isinstance(terminal, logging.StreamHandler) and type(terminal).__module__ != "logging":
            return _parse_fields(_capture_output(terminal, record))
        other_handlers = [] if terminal else _other_handlers(record)
        # Their filters see only a copy, in another thread.
        if queued_handlers := other_handlers and _queue_listener_handlers(other_handlers):
            record = copy.copy(record)
            record.msg, record.args = record.getMessage(), None
            for queued_handler in queued_handlers:
                result: object = queued_handler.filter(record)
                record = result if isinstance(result, logging.LogRecord) else record
        for handler in [self, terminal] if terminal else [self, *filter(_has_output, other_handlers), *queued_handlers]:
            if handler.formatter is not None and type(handler.formatter) is not logging.Formatter:  # it may redact
                return _parse_fields(handler.format(record))
        fields: dict[str, Any] = {}
        if not _STANDARD_RECORD_FIELDS.issuperset(vars(record)):
            fields = {key: value for key, value in vars(record).items() if key not in _STANDARD_RECORD_FIELDS}
            if record.name == "celery.app.trace":
                fields.pop("data", None)  # it has the task's arguments, which Celery's own format does not show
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


def _apply_filters(handler: logging.Handler | None, record: logging.LogRecord) -> logging.LogRecord | None:
    """Apply the level and filters of *handler*. Returns the resulting record, or None if it is dropped."""
    result: object = handler is None or (record.levelno >= handler.level and handler.filter(record))
    if isinstance(result, logging.LogRecord):
        return result
    return record if result else None


def _capture_output(handler: logging.StreamHandler[Any], record: logging.LogRecord) -> str:
    """Capture the output of a custom handler class, which may redact data in `emit`."""
    if "stream" not in vars(handler):  # its stream cannot be replaced
        return handler.format(record)
    with handler.lock or contextlib.nullcontext():
        old_stream = handler.setStream(text := io.StringIO())
        try:
            handler.emit(record)
        finally:
            handler.setStream(old_stream)
    return text.getvalue().removesuffix(handler.terminator)


def _parse_fields(text: str | bytes) -> dict[str, Any]:
    """The fields of a line that the application has rendered: those of a JSON object, or else the text as the event."""
    with contextlib.suppress(ValueError):
        if isinstance(fields := json.loads(text), dict):
            return {"event": fields.get("message", ""), **fields}
    if not text:
        return {}
    return {"event": text.decode(errors="replace") if isinstance(text, bytes) else text}


def _other_handlers(record: logging.LogRecord) -> list[logging.Handler]:
    """The application's handlers on the logger of *record* and on its ancestors."""
    handlers = []
    logger: logging.Logger | None = _logger_named(record.name)
    while logger is not None:
        for handler in logger.handlers:
            if type(handler) is not BridgeHandler:
                handlers.append(handler)  # noqa: PERF401 - a comprehension would cost a call for each logger
        logger = logger.parent
    return handlers


def _queue_listener_handlers(handlers: list[logging.Handler]) -> list[logging.Handler]:
    listeners = (getattr(handler, "listener", None) for handler in handlers)
    return [handler for listener in listeners for handler in getattr(listener, "handlers", ())]


def _has_output(handler: logging.Handler) -> bool:
    if isinstance(handler, logging.FileHandler):
        return handler.baseFilename != os.devnull
    in_memory = isinstance(getattr(handler, "stream", None), io.StringIO)
    return not in_memory and not isinstance(handler, logging.NullHandler | BridgeHandler)


def _is_application_wrapper(stream: object) -> bool:
    """Whether *stream* is the application's wrapper around stdout or stderr."""
    is_stdlib = type(stream).__module__.partition(".")[0] in sys.stdlib_module_names
    return not is_stdlib and stream not in (sys.stdout, sys.stderr)


def _is_terminal(stream: Any) -> bool:
    try:
        return stream is not None and (stream in (sys.stdout, sys.stderr) or stream.fileno() in (1, 2))
    except AttributeError, OSError, ValueError:  # the stream has no descriptor, or it is closed
        return False

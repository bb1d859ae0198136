"""Rebuilds an exception from the text that release 0.2.0 recorded: its class, its message and its causes.

An exception that consists only of its message gets its original class. Any other gets a subclass of the same name,
whose attributes call `refuse`. The text does not distinguish a cause from a context, so both links are set.

Elsewhere: how the text is produced (core/model/outcome.py); fully recorded exceptions (values/stored_errors.py).
"""

import ast
import re
from contextlib import suppress
from typing import Any, Final

from supervisor.core.model.outcome import CAUSE_PREFIX, CLASS_PREFIX, TRACEBACK_HEADER, UNPRINTABLE
from supervisor.core.model.steps import FROM_TEXT
from supervisor.core.model.stored_names import stored_name
from supervisor.core.runtime.secrets import HIDDEN
from supervisor.workflows.values.stand_ins import Refuse, not_kept
from supervisor.workflows.values.stored_classes import MADE_UP, blank, find_class, newest_first

_CUT: Final = re.compile(rf"\.\.\.( \(\d+ characters\))?$|^{re.escape(UNPRINTABLE)}$")
_OS_MESSAGE: Final = re.compile(r"\[Errno (-?\d+)\] (.*?)(?:: (b?['\"].*?['\"])(?: -> (b?['\"].*['\"]))?)?")
_WITH_FIELDS: Final = (
    OSError, SyntaxError, ImportError, AttributeError, NameError, StopIteration, SystemExit, UnicodeError,
)  # fmt: skip
_NO_LITERAL: Final = sentinel("_NO_LITERAL")


def from_text(last_error: str, refuse: Refuse) -> BaseException:
    """Rebuild the exception that *last_error* describes. *refuse* is called for anything that the text lacks."""
    head, found, _ = last_error.rpartition(f"\n{TRACEBACK_HEADER}\n")
    first, *causes = (head if found else last_error).split(f"\n{CAUSE_PREFIX}")
    headline, found, path = first.rpartition(f"\n{CLASS_PREFIX}")
    name, _, message = (headline if found else first).partition(": ")
    kind = _by_path(path) if found else find_class(f"builtins:{name}", BaseException)
    if kind is None:  # without its bases, it is unknown which `except` clause catches it
        not_kept(refuse, f"the class of the step's error ({path if found else name[:100]} is not loaded)")
    if issubclass(kind, BaseExceptionGroup):
        not_kept(refuse, f"the errors in the step's {name}")
    error = last = _error(kind, message, refuse)
    for cause in causes:
        name, _, message = cause.partition(": ")
        named = [one for one in newest_first(BaseException) if one.__name__ == name]
        sure = len(named) == 1 and not issubclass(named[0], BaseExceptionGroup)
        linked = _error(named[0], message, refuse) if sure else _vague(Exception, name, message, refuse)
        for link in ("__cause__", "__context__"):
            vars(BaseException)[link].__set__(last, linked)
        last = linked
    if FROM_TEXT in vars(type(error)):
        setattr(type(error), FROM_TEXT, last_error)  # with its causes
    return error


def _by_path(path: str) -> type | None:
    """Find a class by dotted *path*, trying each split because the text does not show where the module name ends."""
    names = (f"{path[: dot.start()]}:{path[dot.end() :]}" for dot in re.finditer(r"\.", path))
    return next(filter(None, (find_class(name, BaseException) for name in names)), None)


def _error(kind: Any, message: str, refuse: Refuse) -> BaseException:
    own = (vars(base) for base in kind.__mro__ if base.__module__ != "builtins")
    if _is_whole(message) and not any({"__init__", "__new__", "__str__"} & names.keys() for names in own):
        args = _arguments(kind, message)
        if args is not None:
            error: BaseException = kind(*args)
            if type(error) is kind and str(error) == message:
                return error
    try:
        return _vague(kind, kind.__name__, message, refuse)
    except Exception as broken:
        what = f"the step's {kind.__name__} (rebuilding it raised {type(broken).__name__})"
    not_kept(refuse, what)


def _arguments(kind: type, message: str) -> tuple[Any, ...] | None:
    """Return the constructor arguments that produced *message*, or None if they are ambiguous."""
    if issubclass(kind, OSError) and (match := _OS_MESSAGE.fullmatch(message)):
        one, two = (None if name is None else _literal(name) for name in match.group(3, 4))
        return (int(match[1]), match[2]) if one is None else (int(match[1]), match[2], one, None, two)
    if issubclass(kind, _WITH_FIELDS) and not issubclass(kind, OSError):
        return None
    if not message:
        return ()
    value = _literal(message)
    if issubclass(kind, KeyError):
        return None if value is _NO_LITERAL or isinstance(value, tuple) else (value,)
    return (message,) if value is _NO_LITERAL else None  # "7" is the message of both 7 and "7"


def _literal(text: str) -> Any:
    with suppress(ValueError, SyntaxError, TypeError, MemoryError, RecursionError):
        return ast.literal_eval(text)
    return _NO_LITERAL


def _is_whole(message: str) -> bool:
    return HIDDEN not in message and not _CUT.search(message)


def _vague(kind: type, name: str, message: str, refuse: Refuse) -> BaseException:
    """Return an error of a subclass of *kind*, which has only the message and the constants of its class."""

    def attribute(error: BaseException, wanted: str) -> Any:
        if wanted == "__class__":
            return kind
        constant = type(getattr(kind, wanted, None)) in (str, int, bool)
        if wanted.startswith("__") or wanted in ("with_traceback", "add_note") or constant:
            return object.__getattribute__(error, wanted)
        not_kept(refuse, f"the attribute {wanted!r} of the step's {name}, of which release 0.2.0 stored only the text,")

    def text(error: BaseException) -> str:
        return message if _is_whole(message) else not_kept(refuse, f"the whole message of the step's {name}")

    names = {
        "__module__": kind.__module__,
        "__qualname__": kind.__qualname__ if name == kind.__name__ else name,
        "__getattribute__": attribute,
        "__str__": text,
        "__repr__": lambda error: f"{name}({message!r})",
        MADE_UP: True,
        FROM_TEXT: f"{name}: {message}\n{CLASS_PREFIX}{stored_name(kind.__module__)}.{kind.__qualname__}",
    }
    error: BaseException = blank(type(name, (kind,), names))
    return error

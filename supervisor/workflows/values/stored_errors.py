"""Serializes a step's exception to JSON, and rebuilds an equivalent exception in a replay.

    error --encode--> {"classes": [...], "errors": [...]} --decode--> error

The first entry in "errors" is the exception that was raised. Entries refer to each other by index, for causes, group
members and attributes. An exception is rebuilt without calling `__init__`, by restoring its arguments and attributes.

Always true: any use of a rebuilt exception either behaves as in the first run or calls `refuse`. Tracebacks are not
recorded. Nothing is unpickled, and a recorded name alone causes no import.

Elsewhere: values (stored_values.py); finding classes (stored_classes.py).
"""

import json
import re
import sys
import zlib
from contextlib import suppress
from itertools import product
from types import FunctionType
from typing import Any, Final

from supervisor.core.model.steps import FROM_TEXT
from supervisor.errors import SupervisorError
from supervisor.workflows.values import lazy_imports
from supervisor.workflows.values.error_texts import from_text
from supervisor.workflows.values.stand_ins import NotKept, Refuse, not_kept, probing
from supervisor.workflows.values.stored_classes import (
    MADE_UP,
    blank,
    find_class,
    full_name,
    set_state,
    state_of,
)
from supervisor.workflows.values.stored_values import TooLarge, ValueReader, ValueWriter

MAX_BYTES: Final = 64 * 1024

_FORMAT: Final = 1
_VALUE_SIZE_LIMITS: Final = (60_000, 15_000, 2000, 200, 30)
"""Size limits for a single value. They are tried in order, so the largest values are dropped first."""
_MAX_LINKS: Final = 50
_PYDANTIC_ERROR: Final = "pydantic_core._pydantic_core:ValidationError"
_BASE_FIELDS: Final = vars(BaseException)  # accesses its fields, bypassing the properties and __setattr__ of subclasses
_LINKS: Final = ("__cause__", "__context__")

# PostgreSQL cannot read JSON's escapes of NUL and of lone surrogates, nor any above ASCII in a SQL_ASCII database.
_TO_ESCAPE: Final = re.compile(r"\\\\|\\u0000|[^\x00-\x7d]")
_ESCAPED: Final = re.compile(r"~([0-9a-f]+);")


def encode(error: BaseException) -> str:
    """Return *error* as ASCII JSON of at most MAX_BYTES. Never raises: a replay fails if it uses a dropped part."""
    reason = "it is too large"
    with probing():
        for limit in _VALUE_SIZE_LIMITS:
            try:
                text = _TO_ESCAPE.sub(_escape, _Encoder(limit).text(error))
            except TooLarge:
                continue
            except BaseException as failure:
                reason = f"reading it raised {type(failure).__name__[:100]}"
                break
            if len(text) <= MAX_BYTES:
                return text
    lost = {"format": _FORMAT, "lost": f"the step's {type(error).__name__[:100]} ({reason})"}
    return _TO_ESCAPE.sub(_escape, json.dumps(lost, ensure_ascii=False))


def decode(text: str, refuse: Refuse, *, handler_module: str | None = None) -> BaseException:
    """Rebuild the exception from the *text* that `encode` returned.

    Args:
        refuse: Fails the job with a reason. It is called immediately if the exception cannot be rebuilt with the same
            message, or later if the handler uses a part that was not recorded.
        handler_module: The module whose lazy imports may provide the classes.
    """
    try:
        with probing():
            stored = json.loads(_ESCAPED.sub(lambda match: chr(int(match[1], 16)), text), strict=False)
            if stored["format"] != _FORMAT:
                raise NotKept("the step's error, which was recorded by a newer release,")
            if "lost" in stored:
                raise NotKept(stored["lost"])
            for class_info in stored["classes"]:
                lazy_imports.load(class_info["name"].partition(":")[0], handler_module)
            return _Decoder(stored, refuse).error()
    except NotKept as lost:
        description = str(lost)
    except Exception as failure:
        description = f"the step's error (rebuilding it raised {type(failure).__name__})"
    not_kept(refuse, description)


def _escape(match: re.Match[str]) -> str:
    text = match[0]
    return text if text == "\\\\" else f"~{ord(text) if len(text) == 1 else 0:x};"


def _message(error: BaseException) -> str | None:
    try:
        return str.__str__(str(error))
    except BaseException:  # it will raise in a replay too
        return None


def _digest(message: str) -> int:
    return zlib.crc32(message.encode(errors="surrogatepass"))


class _Encoder:
    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._values = ValueWriter(limit, self._index_of)
        self._errors: list[tuple[BaseException, int]] = []  # each with its distance from the first
        self._indexes: dict[int, int] = {}
        self._distance = 0
        self._classes: dict[type, int] = {}
        self._class_infos: list[dict[str, Any]] = []

    def text(self, first: BaseException) -> str:
        self._index_of(first)
        errors = []
        for error, self._distance in self._errors:  # noqa: B020  # the list grows meanwhile
            errors.append(self._error(error))
        stored = {"format": _FORMAT, "classes": self._class_infos, "errors": errors}
        text = json.dumps(stored, ensure_ascii=False, separators=(",", ":"))
        if len(text) > MAX_BYTES:
            raise TooLarge
        return text

    def _index_of(self, error: BaseException) -> int:
        if id(error) not in self._indexes:
            if len(self._errors) > MAX_BYTES // 20:
                raise TooLarge
            self._indexes[id(error)] = len(self._errors)
            self._errors.append((error, self._distance + 1))
        return self._indexes[id(error)]

    def _class(self, cls: type) -> int:
        """Return the index of *cls*, recording enough to build a placeholder class if a replay has not loaded it."""
        if cls not in self._classes:
            class_info: dict[str, Any] = {"name": full_name(cls)}
            if cls.__module__ != "builtins" or getattr(sys.modules["builtins"], cls.__name__, None) is not cls:
                class_info["bases"] = [self._class(base) for base in cls.__bases__]
                public = {name: item for name, item in vars(cls).items() if not name.startswith("_")}
                constants = {name: item for name, item in public.items() if type(item) in (str, int, bool, type(None))}
                class_info["constants"] = {name: self._values.field(item, name) for name, item in constants.items()}
                class_info["others"] = [name for name in public if name not in constants]
                if "__getattr__" in vars(cls):  # any name may be an attribute
                    class_info["open"] = True
            self._classes[cls] = len(self._class_infos)
            self._class_infos.append(class_info)
        return self._classes[cls]

    def _error(self, error: BaseException) -> dict[str, Any]:
        cls, values = type(error), self._values
        if cls is _TruncatedChain:
            return {"cut": True}
        if text := vars(cls).get(FROM_TEXT):
            return {"text": text}
        message = _message(error)
        args = _BASE_FIELDS["args"].__get__(error)
        state = state_of(error)
        state.pop(MADE_UP, None)
        values.message, values.message_may_quote_objects = message or "", True
        stored: dict[str, Any] = {"class": self._class(cls), "args": [values.field(arg) for arg in args]}
        if message is None or stored["args"] != [message]:
            fits = message is not None and (len(message) <= self._limit or full_name(cls) == _PYDANTIC_ERROR)
            stored["message"] = message if fits else None
            if message is not None and not fits:
                stored["digest"] = _digest(message)
        if issubclass(cls, BaseExceptionGroup):
            members = vars(BaseExceptionGroup)["exceptions"].__get__(error)
            stored["group"] = [str(state.pop("message"))[:MAX_BYTES], *map(self._index_of, members)]
            del state["exceptions"]
        elif issubclass(cls, OSError):
            stored |= _os_error(error, args, state)
        values.message_may_quote_objects = isinstance(cls.__str__, FunctionType) and not hasattr(cls, "_sql_message")
        if full_name(cls) == _PYDANTIC_ERROR:
            stored["pydantic"] = self._validation(error)
        if state:
            # SQLAlchemy's parameters, and the object that lacked an attribute, may be anything.
            withheld_names: set[str] = set()
            if "statement" in state:
                withheld_names = {"params"}
            elif issubclass(cls, AttributeError):
                withheld_names = {"obj"}
            stored["state"] = {
                name: values.encode_redacted(item)
                if name in withheld_names and item is not None
                else values.field(item, name)
                for name, item in state.items()
                if not (name == "_sql_message" and callable(item))
            }
        for link in _LINKS:
            if (linked := _BASE_FIELDS[link].__get__(error)) is not None:
                is_within_limit = self._distance <= _MAX_LINKS or id(linked) in self._indexes
                stored[link] = self._index_of(linked if is_within_limit else _TruncatedChain())
        if _BASE_FIELDS["__suppress_context__"].__get__(error):
            stored["suppress"] = True
        return stored

    def _validation(self, error: Any) -> list[Any]:
        """Encode pydantic's ValidationError, which has no attributes and is built from its title and error lines."""
        values, lines = self._values, []
        input_reprs = re.findall(
            r"\[type=[^,\n]*, input_value=(.*), input_type=[^\n]*\]$", values.message, re.MULTILINE
        )
        for number, line in enumerate(error.errors()):
            stand_ins_before = values.stand_in_count
            input_value = values.field(line["input"], str(line["loc"][-1]) if line["loc"] else "")
            if values.stand_in_count != stand_ins_before or not input_reprs:  # the model may hide its input
                input_value = values.encode_redacted(
                    line["input"], input_reprs[number] if number < len(input_reprs) else None
                )
            custom_message = None if "url" in line else line["msg"]
            lines.append([line["type"], list(line["loc"]), input_value, values.field(line.get("ctx")), custom_message])
        return [error.title, lines]


def _os_error(error: Any, args: tuple[Any, ...], state: dict[str, Any]) -> dict[str, Any]:
    if len(args) > 1 and ("errno" in state or "strerror" in state or args[0] is args[1] is None):
        state |= {name: state.get(name) for name in ("errno", "strerror")}  # here None was given, and is printed
    with suppress(AttributeError):
        return {"written": vars(OSError)["characters_written"].__get__(error)}
    return {}


class _TruncatedChain(Exception):
    """Ends a chain of causes that was too long."""

    def __getattribute__(self, name: str) -> Any:
        not_kept(_BASE_FIELDS["args"].__get__(self)[0], f"a cause of the step's error beyond the first {_MAX_LINKS}")

    def __str__(self) -> str:
        return str(self.args)


class _Decoder:
    def __init__(self, stored: dict[str, Any], refuse: Refuse) -> None:
        self._stored: list[dict[str, Any]] = stored["errors"]
        self._class_infos: list[dict[str, Any]] = stored["classes"]
        self._refuse = refuse
        self._values = ValueReader(refuse, self._blank_error)
        self._classes: dict[int, type] = {}
        self._errors: dict[int, BaseException] = {}
        self._reworded: set[int] = set()

    def error(self) -> BaseException:
        differing = self._rebuild()
        self._reworded = {
            number for number in differing if _may_be_reworded(self._errors[number], self._stored[number])
        }
        if self._reworded:
            differing = self._rebuild()
        if differing:
            name = type(self._errors[differing[0]]).__name__
            raise NotKept(f"the message of the step's {name}, which now reads differently,")
        return self._blank_error(0)

    def _rebuild(self) -> list[int]:
        """Build all exceptions. Returns the indexes of those whose message is not the recorded one."""
        self._errors = {}
        errors = {number: self._blank_error(number) for number, stored in enumerate(self._stored) if "class" in stored}
        for number, error in errors.items():
            self._fill(error, self._stored[number])
        # Only now: a message may quote other errors.
        return [number for number, error in errors.items() if not _has_recorded_message(error, self._stored[number])]

    def _blank_error(self, number: int) -> BaseException:
        """Return the exception with this index. Its attributes may still be unset, because they can refer to it."""
        if number not in self._errors:
            stored = self._stored[number]
            if "class" not in stored:
                self._errors[number] = (
                    _TruncatedChain(self._refuse) if "cut" in stored else from_text(stored["text"], self._refuse)
                )
                return self._errors[number]
            cls = self._class(stored["class"])
            if not issubclass(cls, BaseException):
                raise TypeError
            is_placeholder = MADE_UP in vars(cls)
            if number in self._reworded and _stored_message(stored) is not None:
                cls = _with_recorded_message(cls)
            if "group" in stored:
                message, *members = stored["group"]
                self._errors[number] = blank(cls, message, [self._blank_error(member) for member in members])
            elif "pydantic" in stored and not is_placeholder:
                self._errors[number] = self._validation(cls, stored)
            else:
                self._errors[number] = blank(cls)
        return self._errors[number]

    def _filled_error(self, number: int) -> BaseException:
        self._fill(self._blank_error(number), self._stored[number])
        return self._blank_error(number)

    def _fill(self, error: BaseException, stored: dict[str, Any]) -> None:
        _BASE_FIELDS["args"].__set__(error, tuple(map(self._values.value, stored["args"])))
        state = self._values.decode_attributes(stored.get("state", {}))
        message = _stored_message(stored)
        if any(MADE_UP in vars(base) for base in type(error).__mro__):
            state[MADE_UP] = message
        elif message is not None and "params" in state and hasattr(type(error), "_sql_message"):
            state["_sql_message"] = lambda: message  # SQLAlchemy would make it from the parameters
        set_state(error, state)
        if "written" in stored:
            vars(OSError)["characters_written"].__set__(error, stored["written"])
        for link in _LINKS:
            if link in stored:
                _BASE_FIELDS[link].__set__(error, self._blank_error(stored[link]))
        _BASE_FIELDS["__suppress_context__"].__set__(error, "suppress" in stored)

    def _class(self, number: int) -> type:
        if number not in self._classes:
            class_info = self._class_infos[number]
            bases = [self._class_infos[base]["name"] for base in class_info["bases"]] if "bases" in class_info else None
            name = class_info["name"]
            loaded_class = find_class(name, BaseException, bases) if self._is_error(number) else find_class(name)
            self._classes[number] = loaded_class or self._placeholder_class(number)
        return self._classes[number]

    def _is_error(self, number: int) -> bool:
        """Return whether the class is an exception class rather than a mixin."""
        class_info = self._class_infos[number]
        if "bases" in class_info:
            return any(map(self._is_error, class_info["bases"]))
        return issubclass(find_class(class_info["name"]) or object, BaseException)

    def _placeholder_class(self, number: int) -> type:
        """Build a placeholder with the name, bases and constants of a class that is not loaded."""
        class_info, refuse = self._class_infos[number], self._refuse
        module, _, path = class_info["name"].partition(":")

        def lost(description: str) -> Any:
            not_kept(refuse, f"{description} of the step's {path}, whose class is not loaded from {module},")

        def text(error: BaseException) -> Any:
            message = vars(error).get(MADE_UP)
            return lost("the message") if message is None else message

        names = {name: _MissingAttribute(name, lost) for name in class_info["others"]} | self._values.decode_attributes(
            class_info["constants"]
        )
        names |= {"__module__": module, "__qualname__": path, MADE_UP: True, "__str__": text}
        if "open" in class_info:
            names["__getattr__"] = lambda error, name: (
                object.__getattribute__(error, name) if name.startswith("_") else lost(f"the attribute {name!r}")
            )
        bases = [self._class(base) for base in class_info["bases"]]
        # Generic cannot be a base without parameters, and hooks of mixins are the application's code.
        bases = [
            base
            for base in bases
            if issubclass(base, BaseException) or MADE_UP in vars(base) or _has_no_subclass_hook(base)
        ]
        return type(path.rpartition(".")[2], tuple(bases), names)

    def _validation(self, cls: Any, stored: dict[str, Any]) -> BaseException:
        title, stored_lines = stored["pydantic"]
        lines, values = [], ValueReader(self._refuse, self._filled_error)  # the message quotes the errors of validators
        for name, location, input_value, context, custom_message in stored_lines:
            context = values.value(context)
            if custom_message is not None:
                name = sys.modules[cls.__module__].PydanticCustomError(name, custom_message, context)
            line = {"type": name, "loc": tuple(location), "input": values.value(input_value)}
            lines.append(line if context is None else line | {"ctx": context})
        # The error does not expose these two options, but its message depends on them.
        candidates: list[BaseException] = []
        for source, hide in product(("python", "json"), (False, True)):
            candidates.append(cls.from_exception_data(title, lines, source, hide))
            if _has_recorded_message(candidates[-1], stored):
                return candidates[-1]
        recorded_lines = set((_stored_message(stored) or "").splitlines())
        return max(candidates, key=lambda error: len(recorded_lines.intersection((_message(error) or "").splitlines())))


class _MissingAttribute:
    """Replaces a method or property of a class that is not loaded. An instance attribute takes precedence."""

    def __init__(self, name: str, lost: Any) -> None:
        self._name = name
        self._lost = lost

    def __get__(self, error: object, cls: type) -> Any:
        return self if error is None else self._lost(f"the attribute {self._name!r}")


def _has_no_subclass_hook(mixin: type) -> bool:
    return not any("__init_subclass__" in vars(base) for base in mixin.__mro__[:-1])


def _stored_message(stored: dict[str, Any]) -> str | None:
    message: str | None = stored["message"] if "message" in stored else stored["args"][0]
    return message


def _may_be_reworded(error: BaseException, stored: dict[str, Any]) -> bool:
    """Whether an upgrade of this package, of Python or of pydantic explains that an error has another message.

    If the application's classes have a part in the message, it shows whether the error was rebuilt correctly.
    """
    cls = type(error)
    if cls.__module__ == SupervisorError.__module__:
        return True
    if type(cls) is not type or not _has_no_subclass_hook(cls):
        return False
    recorded, actual = (_without_versions(text or "") for text in (_stored_message(stored), _message(error)))
    if recorded and _are_same_message(actual, recorded, stored):
        return True
    author = next(base for base in cls.__mro__ if "__str__" in vars(base)).__module__.partition(".")[0]
    packages = {author, *re.findall(r'\["(?:enum|instance)", "(\w*)', json.dumps(stored))}
    return packages <= sys.stdlib_module_names | {"pydantic_core"}


def _without_versions(message: str) -> str:
    """Remove the version from pydantic's links, and escape the characters that an earlier Python may have escaped."""
    return re.sub(r"errors\.pydantic\.dev/[^/]*", "", message).encode("ascii", "backslashreplace").decode()


def _with_recorded_message(cls: type[BaseException]) -> type[BaseException]:
    """Return a subclass of *cls* with the same name, for an error that keeps its message in the attribute MADE_UP."""

    def text(error: BaseException) -> Any:
        return vars(error)[MADE_UP] if MADE_UP in vars(error) else cls.__str__(error)

    def reduce(error: BaseException) -> tuple[Any, ...]:
        constructor: Any
        constructor, *rest = tuple(cls.__reduce__(error))
        if getattr(constructor, "__self__", None) is type(error):  # a class method, as in pydantic's errors
            constructor = getattr(cls, constructor.__name__)
        return (cls if constructor is type(error) else constructor, *rest)

    names = {"__module__": cls.__module__, "__qualname__": cls.__qualname__, "__str__": text, "__reduce__": reduce}
    return type(cls.__name__, (cls,), names | {MADE_UP: True})


def _has_recorded_message(error: BaseException, stored: dict[str, Any]) -> bool:
    """Return whether `str(error)` equals the recorded message. It also passes if it needs an unrecorded part."""
    if (message := _stored_message(stored)) is None and "digest" not in stored:
        return True
    try:
        actual = str(error)
    except NotKept:
        return True
    except Exception:
        return False
    if message is None:
        return bool(_digest(actual) == stored["digest"])
    return _are_same_message(actual, message, stored)


def _are_same_message(actual: str, message: str, stored: dict[str, Any]) -> bool:
    if actual == message:
        return True
    # Each process prints a set in an order of its own.
    return sorted(actual) == sorted(message) and bool(re.search(r'\["(frozen)?set"', json.dumps(stored)))

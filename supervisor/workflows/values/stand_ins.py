"""Placeholder objects ("stand-ins") that a replay gets for the parts of an exception that could not be recorded.

Always true: using a stand-in either behaves like the original or calls `refuse`. Only `repr` and `type` may differ.

Elsewhere: which values become stand-ins (stored_values.py).
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Final, Literal, NoReturn

type Refuse = Callable[[str], NoReturn]

_probing: Final = ContextVar("probing", default=False)


class NotKept(Exception):
    """Raised inside `probing` instead of failing the job."""


@contextmanager
def probing() -> Iterator[None]:
    """Make stand-ins raise NotKept in this block, so that the engine can inspect them without failing the job."""
    token = _probing.set(True)
    try:
        yield
    finally:
        _probing.reset(token)


def not_kept(refuse: Refuse, description: str) -> NoReturn:
    """Fail the job, because the handler needs *description*, which was not recorded."""
    if _probing.get():
        raise NotKept(description)
    refuse(
        f"{description} is not available in a replay. To avoid this, catch the error inside the step's function, and "
        "return what the handler needs"
    )


@dataclass(slots=True)
class ObjectFacts:
    """The recorded facts about an object. None means unknown.

    Attributes:
        names: All of its instance attributes.
        calls: Recorded method calls: the name, the arguments, and what the method returned or raised.
        headers: The values by lower-case name, if the object holds the headers of a response.
        shown: Its `repr`. False if the error message quotes a `repr` that was too long to record, in which case no
            substitute may be shown.
    """

    name: str
    kind: type | None = None
    attributes: dict[str, Any] = field(default_factory=dict)
    names: list[str] | None = None
    calls: list[tuple[str, tuple[Any, ...], Any]] = field(default_factory=list)
    headers: dict[str, Any] | None = None
    text: str | None = None
    shown: str | Literal[False] | None = None
    truth: bool | None = None


class StandIn:
    """Exposes the recorded parts of an object. `isinstance` treats it as an instance of the original class."""

    __slots__ = ("_facts", "_refuse")
    _facts: ObjectFacts
    _refuse: Refuse

    def __getattribute__(self, name: str) -> Any:
        facts = facts_of(self)
        if name in facts.attributes:
            return facts.attributes[name]
        if name == "__class__" and facts.kind is not None:
            return facts.kind
        if name == "__dir__":  # a traceback calls it to suggest names for an AttributeError
            return list
        if name == "get" and facts.headers is not None:
            return lambda key, default=None: self[key] if key in self else default  # this is `get`
        if any(name == method for method, _, _ in facts.calls):
            return lambda *args, **options: _replay_call(self, name, args, options)
        if facts.kind is not None and facts.names is not None and name not in facts.names:
            class_namespaces = (vars(base) for base in facts.kind.__mro__)
            if not any(name in names or "__getattr__" in names for names in class_namespaces):
                raise AttributeError(f"{facts.name!r} object has no attribute {name!r}")
        _refuse_access(self, f"the attribute {name!r}")

    def __repr__(self) -> str:
        facts = facts_of(self)
        return _refuse_access(self, "the text") if facts.shown is False else facts.shown or f"<{facts.name}, not kept>"

    def __str__(self) -> str:
        text = facts_of(self).text
        return _refuse_access(self, "the text") if text is None else text

    def __format__(self, spec: str) -> str:
        return _refuse_access(self, "the text") if spec else str(self)

    def __bool__(self) -> bool:
        truth = facts_of(self).truth
        return _refuse_access(self, "the content") if truth is None else truth

    def __contains__(self, key: Any) -> bool:
        headers = facts_of(self).headers
        return (
            _refuse_access(self, "the content")
            if headers is None or not isinstance(key, str)
            else key.lower() in headers
        )

    def __getitem__(self, key: Any) -> Any:
        if key in self:
            return (facts_of(self).headers or {})[key.lower()]
        if facts_of(self).name == "HTTPMessage":  # urllib's headers raise nothing
            return None
        raise KeyError(key)


def _refuse_operation(self: StandIn, *args: Any, **options: Any) -> NoReturn:
    _refuse_access(self, "the content")


# Python looks these up on the class, past __getattribute__.
_OPERATORS: Final = "add sub mul matmul truediv floordiv mod divmod pow lshift rshift and or xor"
_PROTOCOLS: Final = (
    "eq ne lt le gt ge hash len iter next reversed call setitem delitem setattr delattr int float complex index round "
    "trunc floor ceil neg pos abs invert bytes fspath enter exit aenter aexit aiter anext await"
)
for _name in (*_PROTOCOLS.split(), *(side + name for name in _OPERATORS.split() for side in ("", "r"))):
    setattr(StandIn, f"__{_name}__", _refuse_operation)


def stand_in(facts: ObjectFacts, refuse: Refuse) -> StandIn:
    """Return a stand-in for the object that *facts* describes."""
    instance = object.__new__(_stand_in_class(facts.name))
    object.__setattr__(instance, "_facts", facts)
    object.__setattr__(instance, "_refuse", refuse)
    return instance


def facts_of(value: StandIn) -> ObjectFacts:
    """Return the recorded facts behind *value*."""
    facts: ObjectFacts = object.__getattribute__(value, "_facts")
    return facts


@lru_cache(maxsize=256)
def _stand_in_class(name: str) -> type[StandIn]:
    """Messages often quote `type(value).__name__`."""
    return type(name, (StandIn,), {"__slots__": ()})


def _replay_call(value: StandIn, name: str, args: tuple[Any, ...], options: dict[str, Any]) -> Any:
    for method, recorded_args, result in facts_of(value).calls:
        if method == name and recorded_args == args and not options:
            if issubclass(type(result), BaseException):
                raise result
            return _copy_json(result)
    _refuse_access(value, f"this call of {name}()")


def _copy_json(result: Any) -> Any:
    """Copy *result*, so that each call of `json()` returns lists and dicts that the handler can modify."""
    if type(result) is dict:
        return {key: _copy_json(item) for key, item in result.items()}
    return [_copy_json(item) for item in result] if type(result) is list else result


def _refuse_access(value: StandIn, description: str) -> NoReturn:
    not_kept(
        object.__getattribute__(value, "_refuse"), f"{description} of the {facts_of(value).name} in the step's error"
    )

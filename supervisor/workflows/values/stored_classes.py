"""Finds the classes that a recorded exception refers to by name, and gets and sets the state of their instances.

Always true: no `__init__`, `__setattr__` or `__getattr__` of a module is called. Nothing is imported, except what the
application has imported lazily (lazy_imports.py).

Elsewhere: classes of errors that are not found (stored_errors.py).
"""

import inspect
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from types import BuiltinFunctionType, MemberDescriptorType
from typing import Any, Final

from supervisor.core.model.stored_names import real_name, stored_name
from supervisor.workflows.values import lazy_imports

MADE_UP: Final = "_supervisor_stand_in"
"""A key in the namespace of every placeholder class that replaces a real class of the same name."""


_IGNORED_MEMBERS: Final = frozenset({"__dict__", "__weakref__", "__suppress_context__"})


def full_name(cls: type) -> str:
    """Return ``module:qualified.name``."""
    return stored_name(f"{cls.__module__}:{cls.__qualname__}")


def find_class(name: str, root: type = object, bases: Sequence[str] | None = None) -> type | None:
    """Return the loaded subclass of *root* with this full name.

    If there are several, prefer one with these *bases*, because pydantic-ai names subclasses after their base.
    """
    fallback = None
    for candidate in _candidates(name, root):
        if issubclass(type(candidate), type) and issubclass(candidate, root) and MADE_UP not in vars(candidate):
            if bases is None or list(map(full_name, candidate.__bases__)) == bases:
                return candidate  # type: ignore[no-any-return]
            fallback = fallback or candidate
    return fallback


def _candidates(name: str, root: type) -> Iterator[Any]:
    """Yield the candidates for the class, most likely first."""
    module, _, path = real_name(name).partition(":")
    lazy_imports.load(module)
    if "<locals>" not in path and (target := sys.modules.get(module)) is not None:
        # Django creates this class on first access, which may be the `except` clause that should catch the error.
        lazy = path.endswith(".RelatedObjectDoesNotExist")
        for depth, part in enumerate(path.split(".")):
            target = getattr(target, part, None) if lazy and depth else inspect.getattr_static(target, part, None)
        yield target
    yield from (cls for cls in newest_first(root) if cls.__qualname__ == path and cls.__module__ == module)


def newest_first(root: type) -> Iterator[type]:
    """Yield the living subclasses of *root*. Of those with the same base, the one defined last comes first."""
    stack, seen = [root], set()
    while stack:
        cls = stack.pop()
        if id(cls) not in seen:
            seen.add(id(cls))
            stack += type.__subclasses__(cls)
            if MADE_UP not in vars(cls):
                yield cls


def blank(cls: Any, *args: Any) -> Any:
    """Create an instance of *cls* without running its Python constructor, whose arguments are unknown."""
    for base in cls.__mro__:
        if isinstance(new := vars(base).get("__new__"), BuiltinFunctionType):
            with suppress(TypeError):  # of several native bases, only the one with the largest layout can make it
                return new(cls, *args)
    raise TypeError(f"{cls.__name__} cannot be made without its arguments")


def state_of(value: object) -> dict[str, Any]:
    """Return the `__dict__`, slots and native fields (such as `errno`) of *value*. No property is evaluated."""
    state = {}
    for base in reversed(type(value).__mro__):
        for name, member in vars(base).items():
            if type(member) is MemberDescriptorType and name not in _IGNORED_MEMBERS:
                with suppress(AttributeError):  # an empty slot
                    # A native field that was never set reads as None, but setting it to None changes the message.
                    if (field_value := member.__get__(value)) is not None or "__slots__" in vars(base):
                        state[name] = field_value
    with suppress(AttributeError):
        state |= {name: item for name, item in object.__getattribute__(value, "__dict__").items() if type(name) is str}
    return state


def set_state(value: object, state: dict[str, Any]) -> None:
    """Restore the *state* from `state_of` on *value*, even if it is frozen."""
    for name, item in state.items():
        members = (vars(base).get(name) for base in type(value).__mro__)
        member = next((member for member in members if type(member) is MemberDescriptorType), None)
        if member is not None:
            member.__set__(value, item)
        # A class attribute of a subclass hides the member, and attributes are then read from the __dict__.
        if member is None or inspect.getattr_static(type(value), name) is not member:
            object.__getattribute__(value, "__dict__")[name] = item

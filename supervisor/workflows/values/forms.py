"""Chooses the codec ("form") for a step's result from the return annotation of its function."""

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from inspect import isfunction, ismethod, unwrap
from operator import attrgetter
from types import FunctionType, MethodType
from typing import Any, Final

from supervisor.core.model.annotations import inspect_signature, raw_return_annotation
from supervisor.core.model.codec import Codec, Unstorable, why_unusable
from supervisor.core.model.return_values import ReturnCodec

ANYTHING: Final = Codec(Any, "its return type")
"""The codec for plain JSON."""
_ABSENT: Final = sentinel("_ABSENT")


def _declares_no_result(function: Callable[..., Any]) -> bool:
    if isfunction(function) or ismethod(function):
        return raw_return_annotation(function, _ABSENT) is _ABSENT
    # An object shows its class's annotations if they are strings. Its recorded results are then plain JSON.
    with suppress(AttributeError, NameError):
        return "return" not in function.__annotations__
    return False


def _form(function: Callable[..., Any]) -> Codec:
    try:
        if _declares_no_result(function):
            return ANYTHING
    except ImportError as error:
        raise Unstorable(f"its return type {why_unusable(error)}") from error
    (codec := ReturnCodec(function)).check_defined()
    return codec


_cached_form: Final = lru_cache(1024)(_form)


def form_of(function: Callable[..., Any], forms_of_run: dict[object, Codec] | None = None) -> Codec:
    """Return the codec for the results of *function*. Raises Unstorable.

    A nested function or a callable object may refer to a job's data, so its codec is cached only in *forms_of_run*.
    """
    while type(function) is partial:  # each call has a new one
        function = function.func
    if type(function) is FunctionType and function.__annotate__ is None and "return" not in function.__annotations__:
        return ANYTHING
    if type(function) is MethodType:  # all instances of a class share the codec, and the cache keeps none of them
        plain, owner = _without_wrappers(function.__func__), function.__self__
        function = MethodType(plain, owner if issubclass(type(owner), type) else type(owner))
    else:
        plain = function = _without_wrappers(function)
    if _is_module_level(plain) or _is_decorated_in_its_module(plain):
        return _cached_form(function)
    forms = {} if forms_of_run is None else forms_of_run
    try:
        return forms.get(function) or forms.setdefault(function, _form(function))
    except TypeError:  # an object that cannot be hashed
        return _form(function)


def _takes_session(function: Callable[..., Any]) -> bool:
    return "Session" in str([*inspect_signature(function).parameters.values()][:1])


_cached_takes_session: Final = lru_cache(1024)(_takes_session)


def _is_module_level(function: Callable[..., Any]) -> bool:
    """Whether *function* is defined outside any function. Others may be new in each job, and refer to its data."""
    return type(function) is FunctionType and "<locals>" not in function.__code__.co_qualname


def _without_wrappers(function: Callable[..., Any]) -> Callable[..., Any]:
    """The global function that *function* wraps, if both have the same annotations and thus the same codec."""
    if type(function) is not FunctionType or not hasattr(function, "__wrapped__"):
        return function
    inner: Callable[..., Any] = unwrap(function, stop=ismethod)
    return inner if _is_module_level(inner) and function.__annotate__ is inner.__annotate__ is not None else function


def _is_decorated_in_its_module(function: Callable[..., Any]) -> bool:
    """Whether *function* is what its module or class has under its name. A wrapper that a job has made is not."""
    if type(function) is not FunctionType or "<" in function.__qualname__:
        return False
    with suppress(AttributeError):
        found = attrgetter(function.__qualname__)(sys.modules.get(function.__module__))
        return (found.__func__ if type(found) is MethodType else found) is function
    return False


def advice_for_uncallable(value: object, name: str) -> str:
    """Return what to write instead of passing *value*, which cannot be called, as the function of a step."""
    if hasattr(type(value), "aenqueue"):  # a Django task, whichever package has declared it
        return (
            "a Django task is not a function. To start it, pass a function that calls task.enqueue(...) inside "
            f"job_atomic(job). To wait for its result in a workflow, write job.gather({name!r}, [task.new_job(...)])"
        )
    return "pass the function and its arguments, without calling it: step(name, function, *args)"


def describe_misuse(function: Callable[..., Any], name: str, kind: str) -> str | None:
    """Return why *function* cannot be a workflow step and what to write instead, or None if it can be."""
    if getattr(function, "__name__", None) == "<lambda>":
        return (
            "a lambda has no return type, so its result could not be restored in a replay. Pass the function itself. "
            f"For keyword arguments, write job.step({name!r}, functools.partial(function, key=value))"
        )
    if kind == "transaction" and (_cached_takes_session if _is_module_level(function) else _takes_session)(function):
        return (
            f"step_transaction passes a psycopg connection, not a session. Write job.step({name!r}, function, job), "
            "and open job_session(job) in the function"
        )
    return None

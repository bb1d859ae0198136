"""Reads function signatures and annotations, tolerating names that are imported only under TYPE_CHECKING.

Python evaluates all annotations of a function together. Here a missing name becomes a forward reference, so it raises
only where its type is needed.
"""

import inspect
import re
from annotationlib import Format, call_annotate_function, get_annotations
from collections.abc import Callable
from contextlib import suppress
from types import FunctionType, LazyImportType, SimpleNamespace
from typing import (
    Any,
    Final,
    Literal,
    LiteralString,
    Self,
    TypeAliasType,
    TypeGuard,
    TypeIs,
    get_args,
    get_origin,
    get_type_hints,
)

_NAME_OUTSIDE_QUOTES: Final = re.compile(r"""'[^']*'|"[^"]*"|(\w+)""")


def inspect_signature(fn: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
    return inspect.signature(fn, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


def raw_annotations_of(fn: Callable[..., object]) -> dict[str, Any]:
    """Return the annotations of *fn*, which may be strings or forward references."""
    return get_annotations(fn, format=Format.FORWARDREF)


def raw_return_annotation(fn: Callable[..., object], default: Any = Any) -> Any:
    """Return that annotation of *fn*, or *default*. A lazy import that only its parameters need is not resolved."""
    annotate = getattr(fn, "__annotate__", None)
    if type(annotate) is FunctionType:
        namespace = annotate.__globals__.copy()
        loaded = {name: value for name, value in namespace.items() if type(value) is not LazyImportType}
        if len(loaded) < len(namespace):
            without_imports = FunctionType(annotate.__code__, loaded, None, annotate.__defaults__, annotate.__closure__)
            source = call_annotate_function(without_imports, Format.STRING).get("return", "")
            if "<lambda>" not in source:  # it would keep these incomplete globals
                for name in (namespace.keys() - loaded.keys()) & {*_NAME_OUTSIDE_QUOTES.findall(source)}:
                    loaded[name] = namespace[name].resolve()  # in metadata, a forward reference is never evaluated
                return call_annotate_function(without_imports, Format.FORWARDREF).get("return", default)
    return raw_annotations_of(fn).get("return", default)


def resolve_annotations(raw_annotations: dict[str, Any], fn: Callable[..., object], cls: Any = Self) -> dict[str, Any]:
    """Evaluate some of the annotations of *fn*, a method of *cls*. Raises NameError for a name that does not exist."""
    type_parameters = {parameter.__name__: parameter for parameter in getattr(fn, "__type_params__", ())}
    owner = SimpleNamespace(__annotations__=raw_annotations)
    hints = get_type_hints(owner, getattr(fn, "__globals__", {}), type_parameters or None, include_extras=True)
    return {name: run_time_type(hint, cls) for name, hint in hints.items()}


def run_time_type(annotation: Any, cls: Any = Self) -> Any:
    """Replace the forms that only type checkers understand with the types of their values."""
    if issubclass(type(annotation), type) and annotation.__module__ == "freezegun.api":
        return annotation.__bases__[0]  # freezegun replaces `date` and `datetime` in all modules
    origin, parts = get_origin(annotation), get_args(annotation)
    if annotation is Self or annotation is LiteralString or origin is TypeIs or origin is TypeGuard:
        return cls if annotation is Self else str if annotation is LiteralString else bool
    new_parts = parts if origin is Literal else tuple(run_time_type(part, cls) for part in parts)
    return annotation if all(new is old for new, old in zip(new_parts, parts, strict=True)) else origin[new_parts]


def without_alias(annotation: Any) -> Any:
    """Return the value of *annotation* if a `type` statement has defined it, or else *annotation*."""
    with suppress(NameError):  # it is reported where the type is needed
        while isinstance(annotation, TypeAliasType):
            annotation = annotation.__value__
    return annotation

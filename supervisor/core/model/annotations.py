"""Reads function signatures and annotations, tolerating names that are imported only under TYPE_CHECKING.

Python evaluates all annotations of a function together. Here a missing name becomes a forward reference, so it raises
only where its type is needed.
"""

import inspect
from annotationlib import Format, get_annotations
from collections.abc import Callable
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, TypeAliasType, get_type_hints


def inspect_signature(fn: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
    """The signature of *fn*."""
    return inspect.signature(fn, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


def raw_annotations_of(fn: Callable[..., object]) -> dict[str, Any]:
    """Return the annotations of *fn*, which may be strings or forward references."""
    return get_annotations(fn, format=Format.FORWARDREF)


def resolve_annotations(raw_annotations: dict[str, Any], fn: Callable[..., object]) -> dict[str, Any]:
    """Evaluate some of the annotations of *fn*. Raises NameError for a name that does not exist at run time."""
    type_parameters = {parameter.__name__: parameter for parameter in getattr(fn, "__type_params__", ())}
    owner = SimpleNamespace(__annotations__=raw_annotations)
    return get_type_hints(owner, getattr(fn, "__globals__", {}), type_parameters or None, include_extras=True)


def without_alias(annotation: Any) -> Any:
    """Return the value of *annotation* if a `type` statement has defined it, or else *annotation*."""
    with suppress(NameError):  # it is reported where the type is needed
        while isinstance(annotation, TypeAliasType):
            annotation = annotation.__value__
    return annotation

"""Reads function signatures and annotations, tolerating names that are imported only under TYPE_CHECKING.

Python evaluates all annotations of a function together. Here a missing name becomes a forward reference, so it raises
only where its type is needed.
"""

import inspect
from annotationlib import Format, get_annotations
from collections.abc import Callable
from typing import Any


def inspect_signature(fn: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
    """The signature of *fn*."""
    return inspect.signature(fn, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


def raw_annotations_of(fn: Callable[..., object]) -> dict[str, Any]:
    """Return the annotations of *fn*, which may be strings or forward references."""
    return get_annotations(fn, format=Format.FORWARDREF)

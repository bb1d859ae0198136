"""Reads function signatures and annotations, tolerating names that are imported only under TYPE_CHECKING.

Python 3.14 evaluates all annotations of a function together. Here a missing name becomes a forward reference, so it
raises only where its type is needed, as in older versions.
"""

import inspect
import sys
from collections.abc import Callable
from typing import Any

if sys.version_info >= (3, 14):
    from annotationlib import Format, get_annotations

    def inspect_signature(fn: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
        """The signature of *fn*."""
        return inspect.signature(fn, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)

    def raw_annotations_of(fn: Callable[..., object]) -> dict[str, Any]:
        """Return the annotations of *fn*, which may be strings or forward references."""
        return get_annotations(fn, format=Format.FORWARDREF)

else:

    def inspect_signature(fn: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
        """The signature of *fn*."""
        return inspect.signature(fn, follow_wrapped=follow_wrapped)

    def raw_annotations_of(fn: Callable[..., object]) -> dict[str, Any]:
        """Return the annotations of *fn*, which may be strings."""
        return inspect.get_annotations(fn)

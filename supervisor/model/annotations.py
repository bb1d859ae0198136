"""Reads the parameters and annotations of functions, without an error for names that only type checkers import.

Python 3.14 evaluates all annotations of a function when one of them is asked for. Here, a missing name becomes a
forward reference instead. So it is an error only where its type is needed, as in older versions.
"""

import inspect
import sys
from collections.abc import Callable
from typing import Any

if sys.version_info >= (3, 14):
    from annotationlib import Format, get_annotations

    def inspected(fn: Callable[..., object]) -> inspect.Signature:
        """The signature of *fn*."""
        return inspect.signature(fn, annotation_format=Format.FORWARDREF)

    def written_in(fn: Callable[..., object]) -> dict[str, Any]:
        """The annotations of *fn*. They may be texts or forward references."""
        return get_annotations(fn, format=Format.FORWARDREF)

else:

    def inspected(fn: Callable[..., object]) -> inspect.Signature:
        """The signature of *fn*."""
        return inspect.signature(fn)

    def written_in(fn: Callable[..., object]) -> dict[str, Any]:
        """The annotations of *fn*. They may be texts."""
        return inspect.get_annotations(fn)

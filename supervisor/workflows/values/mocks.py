"""Lets a test replace the function of a step with a mock from `unittest.mock`, which has no return annotation.

    the mock has a signature (autospec)    its result is stored as the declared type, as a worker would store it
    it has none, in a workflow             its result is stored as the type that it has
    the result is itself a mock            null is stored, and the workflow gets that mock

Always true: only the test helpers get here, and the stored JSON is what the real function would have recorded.
"""

import inspect
import sys
from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from functools import partial
from typing import Any, Final

from supervisor.core.model.codec import Codec, Encoded, Unstorable
from supervisor.core.model.payload import JsonText
from supervisor.core.model.return_values import ReturnCodec
from supervisor.core.model.steps import MAX_STEP_BYTES
from supervisor.workflows.values.forms import ANYTHING

_results: Final[dict[tuple[str, str], Any]] = {}
"""The results without a declared type, by step name and JSON text. A replay may run under another mock."""


def wrap_mock(function: Callable[..., Any], step: str, *, in_workflow: bool) -> tuple[Any, Codec] | None:
    """If *function* calls a mock, return an ordinary function for it, and the codec for its results."""
    inner: Any = function
    while isinstance(inner, partial):
        inner = inner.func
    patched = inspect.unwrap(inner, stop=_is_mock)  # such as sync_to_async(mock)
    mock = patched if _is_mock(patched) else getattr(patched, "mock", None)
    if not _is_mock(mock):
        return None

    def call(*args: Any) -> Any:
        return function(*args)

    async def call_async(*args: Any) -> Any:
        return await function(*args)

    wrapper = call_async if hasattr(type(mock), "assert_awaited") else call
    declared = _declared(patched) if patched is not mock or not in_workflow else None
    return wrapper if patched is inner else function, _MockResults(step, declared)


def _is_mock(value: object) -> bool:
    module = sys.modules.get("unittest.mock")
    return module is not None and issubclass(type(value), module.NonCallableMock)


def _declared(patched: Any) -> Codec | None:
    """Return the codec of the real function, or None if its annotation is a string that only its module can resolve."""
    signature = getattr(patched, "__signature__", None)
    if not isinstance(signature, inspect.Signature) or signature.return_annotation is signature.empty:
        return ANYTHING

    def real() -> None: ...

    real.__annotations__ = {"return": signature.return_annotation}
    try:
        return ReturnCodec(real)
    except Unstorable as error:
        if isinstance(error.__cause__, NameError):
            return None
        raise


class _MockResults(Codec):
    """The codec for a mock. Plain JSON is accepted whatever type is declared, because a test may not use it."""

    def __init__(self, step: str, declared: Codec | None) -> None:
        self._step, self._declared = step, declared

    def encode_simple(self, value: object) -> str | None:
        """Return the JSON text of a result that the workflow gets unchanged, and keep that result for replays."""
        if _is_mock(value):
            _results[self._step, "null"] = value
            return "null"
        if value is None:
            _results.pop((self._step, "null"), None)
        if self._declared is not None:
            return None
        text = ANYTHING.encode(value, field="its value", max_bytes=MAX_STEP_BYTES, nul=True)
        _results[self._step, text] = deepcopy(value)
        return text

    def encode(self, value: object, **options: Any) -> JsonText:
        """Return *value* as JSON text. Raises Unstorable."""
        with suppress(Unstorable):
            return (self._declared or ANYTHING).encode(value, **options)
        return ANYTHING.encode(value, **options)

    def converted(self, value: object) -> Any:
        """Return *value* as the declared type. Raises Unfit."""
        return (self._declared or ANYTHING).converted(value)

    def with_unset_fields(self, value: object, text: str, decoded: Any) -> Encoded:
        """Give *decoded* the unset fields of *value*."""
        return (self._declared or ANYTHING).with_unset_fields(value, text, decoded)

    def decode(self, text: str, note: Any = None, *, is_own: bool = False) -> Any:
        """Return the result that was stored as *text*."""
        if _is_mock(result := _results.get((self._step, text))):
            return result
        if self._declared is not None:
            with suppress(Unstorable):
                return self._declared.decode(text, note)
        elif result is not None:
            return deepcopy(result)
        return ANYTHING.decode(text)

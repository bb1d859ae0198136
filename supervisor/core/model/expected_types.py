"""Chooses the codec for the option `type=` of a wait for a signal, a message or a result."""

from collections.abc import Hashable
from functools import lru_cache
from typing import Any

from supervisor.core.model.codec import Codec
from supervisor.core.model.return_values import ReturnCodec


def codec_for(expected: Any) -> Codec:
    """Return the codec of the type *expected*. Raises Unstorable if it has no JSON form."""
    try:
        hash(expected)
    except TypeError:  # `Annotated` may hold anything
        return _codec(expected)
    return _cached_codec(expected, repr(expected))


@lru_cache(1024)
def _cached_codec(expected: Hashable, spelling: str) -> Codec:
    """The *spelling* tells `A | B` from `B | A`, which are equal, but may read a value differently."""
    return _codec(expected)


def _codec(expected: Any) -> Codec:
    def returns() -> None: ...

    returns.__annotations__ = {"return": expected}
    (codec := ReturnCodec(returns, subject="the expected type")).check_defined()
    return codec

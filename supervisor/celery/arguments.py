"""The readable arguments of a task's job, beside the exact ones of its message.

jsonb sorts keys, and cannot hold every text and number. If it would change the arguments, the job keeps the whole
message too, with a digest of each readable argument.

Always true: a task gets an argument exactly as it was sent, unless an operator has corrected the readable one.
"""

import hashlib
import json
from fractions import Fraction
from typing import Any, NamedTuple

from kombu.utils import json as typed_json

from supervisor.core.model.payload import encode
from supervisor.errors import InvalidJob


class ReadableArguments(NamedTuple):
    """What a payload shows. *digests* are those of the args and of the kwargs as they were sent, in their order.

    They are None if an operator has written arguments into a payload that showed none.
    """

    args: list[Any]
    kwargs: dict[str, Any]
    digests: tuple[list[str], dict[str, str]] | None

    @classmethod
    def of(cls, args: Any, kwargs: Any) -> ReadableArguments:
        """Show what a task is sent. If jsonb cannot hold that, it is shown as Python writes it."""
        try:
            args, kwargs = json.loads(encode({"both": [args, kwargs]}))["both"]
        except InvalidJob:
            args, kwargs = [ascii(argument) for argument in args], {ascii(name): ascii(kwargs[name]) for name in kwargs}
        return cls(
            args, kwargs, ([_digest(argument) for argument in args], {name: _digest(kwargs[name]) for name in kwargs})
        )

    def apply_edits_to(self, args: Any, kwargs: dict[str, Any]) -> tuple[list[Any], dict[str, Any]]:
        """The exact *args* and *kwargs*, with all that was changed, added or removed here."""
        if self.digests is None:
            raise InvalidJob("arguments", "are encrypted or very large, so they cannot be edited: send the task again")
        arg_digests, kwarg_digests = self.digests
        positional = [
            args[index] if index < len(args) and _digest(argument) == arg_digests[index] else _restore_types(argument)
            for index, argument in enumerate(self.args)
        ]
        by_name = {}
        for name, exact_value in kwargs.items():
            readable_name = name if name in kwarg_digests else ascii(name)
            if readable_name in self.kwargs:
                readable_value = self.kwargs[readable_name]
                by_name[name] = (
                    exact_value
                    if _digest(readable_value) == kwarg_digests[readable_name]
                    else _restore_types(readable_value)
                )
        return positional, by_name | {
            name: _restore_types(argument) for name, argument in self.kwargs.items() if name not in kwarg_digests
        }


def _digest(value: object) -> str:
    """It depends neither on the order of keys nor on how a number is written."""
    normalized = json.loads(json.dumps(value), parse_float=Fraction, parse_int=Fraction)
    return hashlib.sha256(json.dumps(normalized, sort_keys=True, default=repr).encode()).hexdigest()[:16]


def _restore_types(value: object) -> Any:
    return typed_json.loads(json.dumps(value))


def survives_jsonb(value: object, depth: int = 0) -> bool:
    """Whether jsonb certainly gives *value* back as it is."""
    if isinstance(value, dict):
        return survives_jsonb([*value, *value.values()], depth) and [*value] == sorted(value, key=_jsonb_sort_key)
    if isinstance(value, list):
        return depth < 50 and all(survives_jsonb(member, depth + 1) for member in value)
    if isinstance(value, str):
        return "\0" not in value and (value.isascii() or value.encode(errors="ignore").decode() == value)
    if isinstance(value, float):
        return 1e-4 < abs(value) < 1e15
    return not isinstance(value, int) or value.bit_length() < 53


def _jsonb_sort_key(key: str) -> tuple[int, bytes]:
    return len(key.encode()), key.encode()

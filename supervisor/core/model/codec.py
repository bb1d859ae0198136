"""Encodes a value as JSON according to its declared type, and decodes it again.

    value --pydantic--> plain values --payload.py--> JSON text --pydantic--> value --changes.py--> accepted or refused

Always true: errors never quote a value. Without a declared type, a value is serialized by its own type, and is read
back as plain JSON.

Elsewhere: a handler's parameters (signature.py); return annotations (return_values.py); the fields of a model that
were not set (unset_fields.py).
"""

import re
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

from pydantic import ConfigDict, PydanticUserError, TypeAdapter, ValidationError
from pydantic_core import PydanticSerializationError, to_json, to_jsonable_python

from supervisor.core.model.annotations import run_time_type
from supervisor.core.model.changes import CONVERSION, MASKED, Rule, find_part, first_change, has_iterator, shape_of
from supervisor.core.model.long_numbers import keeping_decimals, schemas_in
from supervisor.core.model.payload import SIMPLE_INT_BITS, TOO_DEEP, JsonText, encode_value, is_too_deep
from supervisor.core.runtime.encryption import seal
from supervisor.core.runtime.formatting import with_article
from supervisor.errors import InvalidJob
lazy from supervisor.core.model.unset_fields import Note, note_of, restore, unset_in, untyped_note

# NaN is not converted to null: payload.py must see it in order to reject it.
CONFIG: Final = ConfigDict(ser_json_bytes="base64", val_json_bytes="base64", ser_json_inf_nan="constants")
_NO_SCHEMA: Final = re.compile(r"Unable to generate pydantic-core schema for (?:<class '(.+?)'>|(.+?))\. Set `")

type Encoded = tuple[str, Any, Note | None]
"""The JSON text of a value, the value as it is decoded, and the note of its unset fields."""


class Unstorable(ValueError):
    """A type or a value has no JSON form, or a stored value does not fit. The text says why."""


class Unfit(Unstorable):
    """A value does not match its declared type, or its type has no JSON form."""


class Codec:
    """The JSON form of the type *annotation*, which messages call *subject*. Raises Unstorable if it has none."""

    def __init__(self, annotation: Any, subject: str = "its type") -> None:
        self.annotation = annotation = run_time_type(annotation)
        self._subject = subject
        try:
            try:
                self._adapter = TypeAdapter[Any](annotation, config=CONFIG)
            except PydanticUserError:  # a model has a config of its own
                self._adapter = TypeAdapter[Any](annotation)
        except Exception as error:
            raise Unstorable(f"{subject} {why_unusable(error)}") from error
        self._simple_types = tuple(kind for kind in (type(None), int) if annotation is kind or annotation is Any)

    def check_defined(self) -> None:
        """Raise Unstorable if a model in the type names a class that is still not defined."""
        try:
            self._adapter.rebuild()
        except Exception as error:
            raise Unstorable(f"{self._subject} {why_unusable(error)}") from error

    @cached_property
    def _has_models(self) -> bool:
        return any(schema["type"] == "model" for schema in schemas_in(dict(self._adapter.core_schema)))

    @cached_property
    def _read(self) -> Callable[..., Any]:
        return self._adapter.validator.validate_json

    @cached_property
    def _read_all_digits(self) -> Callable[..., Any]:
        return keeping_decimals(dict(self._adapter.core_schema), self._read, CONFIG)

    def encode_simple(self, value: object) -> str | None:
        """Return the JSON text of None or an integer without using pydantic, if possible. Many steps return these."""
        if type(value) not in self._simple_types:
            return None
        if type(value) is not int:
            return "null"
        return str(value) if value.bit_length() <= SIMPLE_INT_BITS else None

    def encode(
        self, value: object, *, field: str, max_bytes: int, nul: bool = False, by_name: bool = False
    ) -> JsonText:
        """Return *value* as JSON text. Raises Unstorable.

        Args:
            field, max_bytes: As for `encode_value`.
            nul: The text is for a json column, so large floats need not be written as jsonb writes them.
            by_name: Write models without their aliases and computed fields.
        """
        try:
            plain = self._adapter.dump_python(
                value, mode="json", by_alias=not by_name, round_trip=by_name, warnings="error"
            )
        except Exception as error:  # serializers are the user's code
            if (problem := why_unwritable(value, error)) is not None:
                refusal = Unstorable if problem[1] == TOO_DEEP else Unfit
                raise refusal(f"{field}{problem[0]} {problem[1]}") from None
            if not isinstance(error, PydanticSerializationError):
                raise Unstorable(f"writing it as JSON raised {type(error).__name__}") from error
            expected = re.search(r"Expected (.*?)(?: - |$)", str(error), re.MULTILINE)  # the rest quotes the value
            reason = "it has no JSON form" if expected is None else f"expected {expected[1]}"
            raise Unfit(f"{with_article(type(value).__name__)} does not fit {self._subject}: {reason}") from None
        try:
            if not nul:
                with suppress(InvalidJob):  # the value may have a NUL
                    return encode_value(plain, field=field, max_bytes=max_bytes)
            return encode_value(plain, field=field, max_bytes=max_bytes, allow_nul=True)
        except InvalidJob as error:
            raise Unstorable(f"{error.field} {error.reason}") from None

    def round_trip(self, value: object, rule: Rule, *, field: str, max_bytes: int, text: str | None = None) -> Encoded:
        """Encode *value* for a json column, so that it is decoded without a change that *rule* refuses.

        If it has to be, it is converted to the declared type. *text* is its only possible form. Raises Unstorable.
        """
        try:
            return self._round_trip(value, rule, field, max_bytes, text)
        except Unstorable:
            if not has_iterator(value):
                with suppress(Unstorable):
                    return self._round_trip(self.converted(value), rule, field, max_bytes, None)
            raise

    def _round_trip(self, value: object, rule: Rule, field: str, max_bytes: int, only_text: str | None) -> Encoded:
        for by_name in (False, True):  # a model may serialize under different field names than it parses
            if by_name and has_iterator(value):
                break
            try:
                text = only_text or self.encode(value, field=field, max_bytes=max_bytes, nul=True, by_name=by_name)
                decoded = self.decode(text, is_own=True)
            except Unstorable as error:
                refusal = error
                continue
            if (change := first_change(value, decoded, rule)) is None:
                return self.with_unset_fields(value, text, decoded)
            refusal = Unstorable(f"the value{change[0]} {change[1]}")
        raise refusal

    def with_unset_fields(self, value: object, text: str, decoded: Any) -> Encoded:
        """Give *decoded*, the value of *text*, the unset fields of *value*."""
        if not (self._has_models and (nodes := unset_in(value, decoded))):
            return text, decoded, None
        note = note_of(nodes, text)
        return text, restore(decoded, text, note), note

    def converted(self, value: object) -> Any:
        """Return *value* as the declared type, such as 0 as a Decimal. Raises Unfit if anything would be lost."""
        try:
            declared = self._adapter.validate_python(value)
            text = to_json(self._adapter.dump_python(declared, mode="json", by_alias=True, warnings=False)).decode()
            decoded = self._read(text, by_alias=True, by_name=True)
            if first_change(value, decoded, CONVERSION) is None and _has_same_containers(declared, decoded):
                return self.with_unset_fields(declared, text, decoded)[1]
        except Exception as error:  # validators and serializers are the user's code
            raise Unfit(f"converting it raised {type(error).__name__}") from None
        raise Unfit("converting it would change it")

    def decode(self, text: str, note: Note | None = None, *, is_own: bool = False) -> Any:
        """Return the value that was stored as *text*. Raises Unstorable if it does not fit the type.

        Args:
            note: The note of its unset fields.
            is_own: Whether `encode` has written the text, which then has no number that a float would round.
        """
        try:
            read = self._read if is_own else self._read_all_digits
            value = read(text, by_alias=True, by_name=True)
        except ValidationError as error:
            first = error.errors(include_url=False, include_input=False, include_context=False)[0]
            path = "".join(f".{part}" for part in first["loc"])
            raise Unstorable(f"the stored value{path} does not fit {self._subject}: {first['msg']}") from None
        except Exception as error:  # validators are the user's code
            raise Unstorable(f"reading the stored value raised {type(error).__name__}") from error
        return value if note is None else restore(value, text, note)


def encode_untyped(value: Any, *, field: str, max_bytes: int, encrypts: bool = True) -> tuple[str, str | None]:
    """Return a signal, a message or a state, and the note of its unset fields, as JSON texts. Raises InvalidJob."""
    as_stored = seal if encrypts else str
    try:
        return as_stored(encode_value(value, field=field, max_bytes=max_bytes)), None
    except InvalidJob as refusal:
        if secret := find_part(value, lambda part: shape_of(part.__class__).is_secret, {}):
            raise InvalidJob(field + secret[0], MASKED) from None
        try:
            plain = to_jsonable_python(value, by_alias=True, bytes_mode="base64")
        except Exception as error:  # serializers are the user's code
            problem = why_unwritable(value, error)
            raise refusal if problem is None else InvalidJob(field + problem[0], problem[1]) from None
    text = encode_value(plain, field=field, max_bytes=max_bytes)
    return as_stored(text), (note := untyped_note(value, text)) and as_stored(note)


def why_unusable(error: Exception) -> str:
    """Complete a sentence about a type, given the *error* that pydantic or Python has raised for it."""
    if isinstance(error, NameError):
        place = "at module level, outside `if TYPE_CHECKING`"
        return f"names {error.name!r}, which is not there at run time: define or import it {place}"
    if (unknown := _NO_SCHEMA.match(str(error))) is not None:
        return f"uses {unknown[1] or unknown[2]}, which has no JSON form; use JSON types or a pydantic model"
    return f"cannot be used: {(str(error).strip().splitlines() or [type(error).__name__])[0]}"


def why_unwritable(value: object, error: Exception) -> tuple[str, str] | None:
    """Return the path and the reason, if pydantic has raised *error* for a depth or for an unknown class in *value*."""
    if is_too_deep(value):
        return "", TOO_DEEP
    message = str(error) if isinstance(error, PydanticSerializationError) else ""
    found = find_part(value, lambda part: f"unknown type: {type(part)!r}" in message, {})
    return found and (found[0], f"is {with_article(type(found[1]).__name__)}, which has no JSON form")


def _has_same_containers(declared: Any, decoded: Any) -> bool:
    """Whether JSON has kept each tuple and set in *declared*. It does not where the annotation allows anything."""
    if isinstance(declared, dict | frozendict) and isinstance(decoded, dict | frozendict):
        return all(map(_has_same_containers, declared.values(), decoded.values(), strict=False))
    if isinstance(declared, list | tuple | set | frozenset):
        return type(declared) is type(decoded) and (
            isinstance(decoded, set | frozenset) or all(map(_has_same_containers, declared, decoded, strict=False))
        )
    return True

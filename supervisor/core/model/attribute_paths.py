"""Finds where a payload has the attribute that a placeholder such as `{order.tenant}` names.

A placeholder uses Python's names. The payload has aliases in their place, and may omit a field that has a default. So
the handler's types are translated into a path, which is plain JSON, and which Python and SQL both follow.

Elsewhere: following a path (keys.py, and value_at in core/db/schema/functions/025_kinds.sql).
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

type Schema = Mapping[str, Any]
"""A core schema of pydantic."""

_WITH_FIELDS: Final = ("model-fields", "typed-dict", "dataclass-args")
_WITH_ANY_KEYS: Final = ("any", "dict", "function-plain")
_ANYTHING: Final[Schema] = {"type": "any"}


class Attribute(NamedTuple):
    """One part of a path.

    Attributes:
        keys: The keys that a JSON object may have it under, the preferred one first.
        default: [its default], or [] if it has no constant one.
    """

    keys: list[str]
    default: list[Any]


def find_path(schema: Schema, names: Sequence[str]) -> list[Attribute] | None:
    """Return the path to the attribute *names* in the JSON form of *schema*, or None if it has no such field."""
    definitions: dict[str, Schema] = {}
    schemas, path = [schema], []
    for name in names:
        fields = [
            _field(member, name)
            for outer in schemas
            for member in _members(outer, definitions, set())
            if member["type"] != "none"
        ]
        present = [field for field in fields if field is not None]
        keys = [_keys(field, name) for field in present]
        if not present or not all(keys):
            return None
        schemas = [field["schema"] for field in present]
        defaults = [inner["default"] for inner in schemas if inner["type"] == "default" and "default" in inner]
        is_shared = len(defaults) == len(fields) and all(other == defaults[0] for other in defaults[1:])
        path.append(Attribute([*dict.fromkeys(key for own in keys for key in own)], defaults[:1] if is_shared else []))
    return path


def _members(schema: Schema, definitions: dict[str, Schema], seen: set[str]) -> Iterator[Schema]:
    """Yield what a value of *schema* may be, without unions, references and validators."""
    kind, inner = schema["type"], []
    if "ref" in schema:
        definitions[schema["ref"]] = schema
    if kind == "definitions":
        definitions |= {definition["ref"]: definition for definition in schema["definitions"]}
    if kind == "definition-ref":
        inner = [] if schema["schema_ref"] in seen else [definitions[schema["schema_ref"]]]
        seen.add(schema["schema_ref"])
    elif kind == "union":
        inner = [choice[0] if isinstance(choice, tuple) else choice for choice in schema["choices"]]
    elif kind == "tagged-union":
        inner = list(schema["choices"].values())
    elif not (inner := [schema[key] for key in ("schema", "json_schema", "lax_schema") if key in schema]):
        yield schema
    for member in inner:
        yield from _members(member, definitions, seen)


def _field(schema: Schema, name: str) -> Schema | None:
    if schema["type"] in _WITH_ANY_KEYS:
        return {"schema": schema.get("values_schema", _ANYTHING)}
    if schema["type"] not in _WITH_FIELDS:
        return None
    fields = schema["fields"]
    by_name: Mapping[str, Schema] = fields if isinstance(fields, dict) else {field["name"]: field for field in fields}
    return by_name.get(name)


def _keys(field: Schema, name: str) -> list[str]:
    """The keys that *field* is read from. Empty if an AliasPath leads into another value."""
    alias = field.get("validation_alias", name)
    choices = [[alias]] if isinstance(alias, str) else alias if isinstance(alias[0], list) else [alias]
    if any(len(choice) > 1 for choice in choices):
        return []
    return [*(choice[0] for choice in choices), field.get("serialization_alias", name), name]

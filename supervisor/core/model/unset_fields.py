"""Records which fields of pydantic models were not set, and restores that. The JSON of a model has all of its fields.

A *note* is stored beside a value. It is `[checksum, nodes]`, and the last node describes the value. A node refers to
another by its position from 1, or by 0 if nothing is unset there. Parts that are alike share a node.

    [["email"], [["address", 1]]]    a record: its unset fields, and the nodes of its members by name
    [2, 0, 2]                        a collection: the nodes of its members, in an order that every process finds

Always true: a note applies only to the JSON that has its checksum, whoever has copied the note or rewritten the value.
A value without a note has every stored field set.

Elsewhere: the header (new_job.py); digests, which ignore notes (workflows/journal/arguments.py).
"""

import json
import zlib
from base64 import b64decode, b64encode
from collections import defaultdict, deque
from collections.abc import Mapping, Set
from contextlib import suppress
from itertools import groupby, repeat
from operator import attrgetter
from typing import Any, Final, Self

from pydantic import BaseModel
from pydantic_core import from_json, to_json

from supervisor.core.model.changes import SCALARS, shape_of
from supervisor.core.model.payload import NotedJson
from supervisor.core.model.steps import UNSET_HEADER
from supervisor.core.runtime import encryption
from supervisor.errors import CannotDecrypt

type Note = list[Any]

WHOLE: Final = "\0"
"""Among the notes of a payload, the key for checksums of the whole payload. They spare parsing it a second time."""

_COLLECTIONS: Final = (list, tuple, deque, Set)
_fields_set_of: Final = attrgetter("__pydantic_fields_set__")
_set_fields_set: Final = vars(BaseModel)["__pydantic_fields_set__"].__set__


class FieldsSet(set[str]):
    """The `model_fields_set` of a decoded model. The fields in *unset* were in its JSON too."""

    __slots__ = ("unset",)
    unset: frozenset[str]

    def __copy__(self) -> Self:
        copied = type(self)(self)
        copied.unset = self.unset
        return copied

    def __reduce__(self) -> tuple[Any, ...]:
        return set, ([*self],)  # an application's pickles must not depend on this class

    def __repr__(self) -> str:
        return repr({*self})


def unset_in(sent: object, received: object, *, is_typed: bool = True) -> list[Any]:
    """Return the nodes for the models in *received*, as they were *sent*. Without a type, a dict may become a model."""
    nodes: dict[Any, int] = {}
    seen: dict[int, int] = {}  # a value that was not decoded may have a cycle, which its serializer leaves out

    def once(old: Any, new: Any) -> int:
        if type(new) is dict and SCALARS.issuperset(map(type, new.values())):
            return 0
        if id(new) not in seen:
            seen[id(new)] = 0
            seen[id(new)] = describe(old, new)
        return seen[id(new)]

    def describe(old: Any, new: Any) -> int:
        node: Any
        if (shape := shape_of(new.__class__)).fields is not None or (not is_typed and isinstance(new, Mapping)):
            news, olds, unset = _by_name(new), _by_name(old), []
            if shape.fields and isinstance(new, BaseModel) and isinstance(old, BaseModel):
                unset = sorted(shape.fields.keys() - old.__pydantic_fields_set__ - shape.excluded)
            names = [name for name, member in news.items() if type(member) not in SCALARS]
            parts = [
                (name, n) for name in names if name not in shape.excluded and (n := number(olds.get(name), news[name]))
            ]
            node = (*unset,), (*parts,)
        else:
            node = tuple(
                [0 if type(pair[1]) in SCALARS else number(*pair) for pair in zip(*_members(old, new), strict=True)]
            )
        return nodes.setdefault(node, len(nodes) + 1) if any(node) else 0

    number = describe if is_typed else once
    return [*nodes] if type(received) not in SCALARS and number(sent, received) else []


def note_of(nodes: list[Any], text: str) -> Note:
    """Return the note with the *nodes* from `unset_in`, for the value whose JSON is *text*."""
    return [zlib.crc32(text.encode()), nodes]


def untyped_note(value: object, text: str) -> str | None:
    """Return the JSON of the note for *value*, if it needs one. Only the receiver of its *text* knows the type."""
    return json.dumps(note_of(nodes, text)) if (nodes := unset_in(value, value, is_typed=False)) else None


def restore[T](value: T, text: str, note: Note | None) -> T:
    """Mark the fields of the decoded *value* that *note* lists as unset, if it is the note of the JSON *text*."""
    return apply(value, note[1]) if note and note[0] == zlib.crc32(text.encode()) else value


def apply[T](value: T, nodes: list[Any]) -> T:
    """Mark the fields of *value* that *nodes* lists as unset. All the parts that share a node are handled at once."""
    parts: defaultdict[int, list[Any]] = defaultdict(list, {len(nodes): [value]})
    for number, node in reversed([*enumerate(nodes, 1)]):
        values = parts.pop(number, [])
        if type(node[0]) is int:
            for members in (_members(collection, collection)[1] for collection in values):
                for member, choice in zip(members, node if len(members) == len(node) else (), strict=False):
                    parts[choice].append(member)
            continue
        for cls, records in groupby(values, type):
            if node[0] and issubclass(cls, BaseModel):
                for fields, models in groupby(records, _fields_set_of):
                    _mark([*models], fields, frozenset(fields.intersection(node[0])))
        for named in map(_by_name, values if node[1] else ()):
            for name, choice in node[1]:
                parts[choice].append(named.get(name))
    return value


def _mark(models: list[Any], fields: set[str], unset: frozenset[str]) -> None:
    sets = [*map(FieldsSet, repeat(fields - unset, len(models)))]
    deque(map(vars(FieldsSet)["unset"].__set__, sets, repeat(unset), strict=False), 0)  # these loops run in C
    deque(map(_set_fields_set, models, sets, strict=True), 0)


def with_notes(payload: str, unset: Mapping[str, list[Any]]) -> NotedJson:
    """Return *payload* with a note for each key of *unset*, which has the note without its checksum."""
    document = _parsed(payload)
    notes = {key: [_checksum(to_json(document.get(key))), *rest] for key, rest in unset.items()}
    return NotedJson.of(payload, notes | {WHOLE: [*{_checksum(payload.encode()), _checksum(to_json(document))}]})


def with_item_notes(payload: str, item: object) -> NotedJson:
    """Like `with_notes` for the *item* of a batch. Each field has its own note, so that an edit keeps the others."""
    keys, unset = from_json(payload), {}
    fields = type(item).model_fields if isinstance(item, BaseModel) else {}
    for name, member in _by_name(item).items():
        alias = fields[name].serialization_alias if name in fields else None
        key = alias if alias and alias in keys else name
        is_unset = name in fields and name not in _fields_set_of(item)
        if (nodes := unset_in(member, member)) or is_unset:
            unset[key] = [nodes, name, is_unset]
    return with_notes(payload, unset)


def restore_arguments(values: Any, payload: str, notes: Mapping[str, Note]) -> None:
    """Apply *notes* to the arguments or the item *values*, which were decoded from *payload*."""
    document = None if _checksum(payload.encode()) in notes.get(WHOLE, ()) else _parsed(payload)
    named, unset = _by_name(values), []
    for key, note in notes.items():
        if key != WHOLE and (document is None or note[0] == _checksum(to_json(document.get(key)))):
            name, is_unset = note[2:] or (key, False)
            apply(named.get(name), note[1])
            unset += [name] * is_unset
    apply(values, [(unset, ())] if unset else [])


def _parsed(payload: str) -> Any:
    """Parse *payload* with its keys in the order of jsonb, so that it is the same before and after it is stored."""
    return json.loads(payload, object_hook=lambda value: {key: value[key] for key in sorted(sorted(value), key=len)})


def _checksum(data: bytes) -> int:
    return zlib.crc32(data.replace(b"-0.0", b"0.0").translate(None, b" "))  # what jsonb changes


def as_header(notes: Mapping[str, Note], *, is_secret: bool = True) -> Any:
    """Return the value of UNSET_HEADER. It is encrypted like the payload, because an unset field has its default."""
    data = to_json(notes)
    if is_secret and encryption.keyring() is not None:
        return json.loads(encryption.seal(data.decode()))
    return (data if len(data) < 500 else b64encode(zlib.compress(data))).decode()


def read(stored: Any) -> Any:
    """Parse a stored header or note. It is empty if its key is gone, because an earlier release has rotated keys."""
    with suppress(CannotDecrypt):
        text = encryption.unseal(json.dumps(stored) if isinstance(stored, dict) else stored or "{}")
        return from_json(text if text[0] in "{[" else zlib.decompress(b64decode(text)))
    return {}


def notes_in(headers: str) -> Any:
    """Return the notes in the JSON text *headers* of a job."""
    return read(from_json(headers).get(UNSET_HEADER))


def _by_name(record: Any) -> Mapping[str, Any]:
    if isinstance(record, BaseModel):  # without getattr, because a deprecated field warns when it is read
        fields = shape_of(record.__class__).fields or {}
        values = (
            record.__dict__
            if record.__dict__.keys() <= fields.keys()
            else {name: vars(record).get(name) for name in fields}
        )
        return values | record.__pydantic_extra__ if record.__pydantic_extra__ else values
    if isinstance(record, Mapping):
        return {_order(key): member for key, member in record.items()}
    return {name: getattr(record, name, None) for name in shape_of(record.__class__).fields or ()}


def _members(sent: Any, received: Any) -> tuple[Any, Any]:
    """Return the members of two collections in one order. If they do not correspond, both are those of *received*."""
    is_mapping = isinstance(received, Mapping)
    if not (is_mapping or isinstance(received, _COLLECTIONS)):
        return (), ()
    if SCALARS.issuperset(map(type, received.values() if is_mapping else received)):
        return (), ()
    if is_mapping:
        keys = sorted(received, key=_order)
        originals = sent if isinstance(sent, Mapping) else received
        return [originals.get(key) for key in keys], [received[key] for key in keys]
    if not isinstance(sent, _COLLECTIONS) or len(sent) != len(received):
        sent = received
    return (sorted(sent, key=_order), sorted(received, key=_order)) if isinstance(received, Set) else (sent, received)


def _order(value: Any) -> str:
    """A text by which keys and the members of sets are sorted, whatever the hash seed."""
    if type(value) is str:
        return value
    if (fields := shape_of(value.__class__).fields) is not None:
        return repr([_order(getattr(value, name, None)) for name in sorted(fields)])
    if isinstance(value, tuple | Set):
        return repr(sorted(map(_order, value)) if isinstance(value, Set) else [*map(_order, value)])
    return str(value)

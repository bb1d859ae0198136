"""Records which fields of pydantic models were not set, and restores that. The JSON of a model has all of its fields.

A *note* is stored beside a value: in a header for arguments, and with the step or the result for the others.

    [checksum, {path: [groups, choices]}]

A path, such as ".lines[].address", selects models. *groups* are lists of field names, and *choices* has the index of
a group for each of the models. Their order is the same in every process, and after jsonb has sorted the keys.

Always true: a note applies only to the JSON that has its checksum, whoever has copied the note or rewritten the value.
A value without a note has every stored field set.

Elsewhere: the header (new_job.py); digests, which ignore notes (workflows/journal/arguments.py).
"""

import json
import zlib
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Iterator, Mapping, Set
from contextlib import suppress
from typing import Any, Final, Self

from pydantic import BaseModel
from pydantic_core import from_json, to_json

from supervisor.core.model.changes import SCALARS, shape_of
from supervisor.core.model.payload import NotedJson
from supervisor.core.model.steps import UNSET_HEADER
from supervisor.core.runtime import encryption
from supervisor.errors import CannotDecrypt

type Note = list[Any]

_sorted_json: Final = json.JSONEncoder(sort_keys=True, check_circular=False, separators=(",", ":")).encode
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


def unset_in(sent: object, received: object) -> dict[str, Any]:
    """Return the fields that are set in *received*, but were not in *sent*: the second part of a note."""
    paths = {}
    for path, originals, models in _models([sent], [received], ""):
        groups: dict[frozenset[str], int] = {}
        choices = [
            groups.setdefault(frozenset(model.__pydantic_fields_set__ - original.__pydantic_fields_set__), len(groups))
            for original, model in zip(originals, models, strict=True)
        ]
        if any(groups):
            paths[path] = [[*map(sorted, groups)], choices]
    return paths


def note_of(paths: dict[str, Any], text: str) -> Note:
    """Return the note with the *paths* from `unset_in`, for the value whose JSON is *text*."""
    return [zlib.crc32(text.encode()), paths]


def restore[T](value: T, text: str, note: Note | None) -> T:
    """Mark the fields of the decoded *value* that *note* lists as unset, if it is the note of the JSON *text*."""
    if not note or note[0] != zlib.crc32(text.encode()):
        return value
    values = [value]
    for path, _, models in _models(values, values, ""):
        names, choices = note[1].get(path, ((), ()))
        groups = [*map(frozenset, names)]
        for model, choice in zip(models, choices if len(choices) == len(models) else (), strict=False):
            if unset := groups[choice] & model.__pydantic_fields_set__:
                fields_set = FieldsSet(model.__pydantic_fields_set__ - unset)
                fields_set.unset = unset
                _set_fields_set(model, fields_set)
    return value


def with_notes(payload: str, unset: Mapping[str, dict[str, Any]]) -> NotedJson:
    """Return *payload* with a note for each argument, given what `unset_in` has found in it."""
    document = from_json(payload)
    return NotedJson.of(payload, {name: note_of(paths, _canonical(document[name])) for name, paths in unset.items()})


def restore_arguments(values: Mapping[str, Any], payload: Mapping[str, Any], notes: Mapping[str, Note]) -> None:
    """Apply *notes* to the *values* that were decoded from the parsed *payload*."""
    for name in notes.keys() & values.keys() & payload.keys():
        restore(values[name], _canonical(payload[name]), notes[name])


def _canonical(document: object) -> str:
    return _sorted_json(document).replace("-0.0", "0.0")  # the same text before and after jsonb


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


def _models(sent: list[Any], received: list[Any], path: str) -> Iterator[tuple[str, list[Any], list[Any]]]:
    """Yield each path below the *received* values, with the models that were sent and received there."""
    classes = dict.fromkeys(map(type, received))
    for number, cls in enumerate(cls for cls in classes if cls not in SCALARS):
        here, olds, news = f"{path}{number or ''}", sent, received
        if len(classes) > 1:
            places = [place for place, value in enumerate(received) if type(value) is cls]
            olds, news = [sent[place] for place in places], [received[place] for place in places]
        shape = shape_of(cls)
        if shape.fields is not None:
            names = [name for name in shape.fields if name not in shape.excluded]
            if issubclass(cls, BaseModel):
                if olds is not news:
                    olds = [old if isinstance(old, BaseModel) else new for old, new in zip(olds, news, strict=True)]
                yield here, olds, news
                names += ["__pydantic_extra__"] if cls.model_config.get("extra") == "allow" else []
            for name in names:
                if not SCALARS.issuperset(map(type, members := _fields(news, name))):
                    yield from _models(members if olds is news else _fields(olds, name), members, f"{here}.{name}")
        elif issubclass(cls, (Mapping, list, tuple, deque, Set)):
            pairs = [*map(_members, olds, news, strict=True)]
            members = [member for _, part in pairs for member in part]
            originals = members if olds is news else [member for part, _ in pairs for member in part]
            yield from _models(originals, members, f"{here}[]")


def _fields(records: list[Any], name: str) -> list[Any]:
    try:
        return [record.__dict__[name] for record in records]  # a deprecated field warns when it is read
    except AttributeError, KeyError:
        return [getattr(record, name, None) for record in records]


def _members(sent: Any, received: Any) -> tuple[Any, Any]:
    """Return the members of two collections in one order. If they do not correspond, both are those of *received*."""
    is_mapping = isinstance(received, Mapping)
    if SCALARS.issuperset(map(type, received.values() if is_mapping else received)):
        return (), ()
    if is_mapping:
        keys = sorted(received, key=_order)
        originals = sent if isinstance(sent, Mapping) else received
        return [originals.get(key) for key in keys], [received[key] for key in keys]
    if not isinstance(sent, list | tuple | deque | Set) or len(sent) != len(received):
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

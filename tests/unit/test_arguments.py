"""What a handler receives equals what was enqueued, or the enqueue is refused with the field and the reason."""

import dataclasses
import importlib
import json
import math
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, Optional, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from pydantic import BaseModel, ConfigDict, Field, PrivateAttr, SecretStr, field_serializer

from supervisor import handler
from supervisor.core.model.codec import Unstorable
from supervisor.core.model.return_values import ReturnCodec
from supervisor.errors import InvalidJob

handler_module = importlib.import_module("supervisor.core.model.handler")


@pytest.fixture(autouse=True)
def _own_registry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handler_module, "_registry", {})


class Colour(Enum):
    RED = "red"
    DEEP = 7


class Level(IntEnum):
    LOW = 1
    HIGH = 2


class Word(StrEnum):
    YES = "yes"


@dataclasses.dataclass
class Point:
    x: float
    at: datetime
    tags: tuple[str, ...] = ()


class Line(NamedTuple):
    sku: str
    count: int


class Options(TypedDict, total=False):
    until: date
    notes: list[str]


class Address(BaseModel):
    street: str
    since: date | None = None


class Customer(BaseModel):
    id: UUID
    address: Address
    others: dict[str, Address] = {}
    credit: Decimal = Decimal(0)


class Page[T](BaseModel):
    items: list[T]
    more: bool = False


class Cat(BaseModel):
    what: Literal["cat"] = "cat"
    lives: int


class Dog(BaseModel):
    what: Literal["dog"] = "dog"
    lives: int


Pet = Annotated[Cat | Dog, Field(discriminator="what")]

texts = st.text(st.characters(codec="utf-8", exclude_characters="\x00"), max_size=8)
numbers = st.integers(-(2**70), 2**70)
floats = st.floats(allow_nan=False, allow_infinity=False)
zones = st.sampled_from([None, UTC, ZoneInfo("Europe/Berlin"), ZoneInfo("Asia/Kathmandu")])
moments = st.datetimes(min_value=datetime(1901, 1, 2), max_value=datetime(2899, 1, 1), timezones=zones)  # noqa: DTZ001
days = st.dates()
addresses = st.builds(Address, street=texts, since=st.none() | days)
decimals = st.decimals(allow_nan=False, allow_infinity=False, places=4)
pairs = st.tuples(decimals, st.sampled_from(Colour))

#: Each type that people declare, with values of it: all of these arrive.
TYPES: dict[str, tuple[Any, st.SearchStrategy[Any]]] = {
    "date": (date, days),
    "datetime": (datetime, moments),
    "time": (time, st.times()),
    "timedelta": (timedelta, st.timedeltas(timedelta(days=-9999), timedelta(days=9999))),
    "decimal": (Decimal, decimals),
    "float": (float, floats),
    "enum": (Colour, st.sampled_from(Colour)),
    "int enum": (Level, st.sampled_from(Level)),
    "uuid": (UUID, st.uuids()),
    "path": (Path, st.sampled_from([Path("a/b c"), Path("/"), Path(".")])),
    "bytes": (bytes, st.binary(max_size=9)),
    "address": (IPv4Address, st.ip_addresses(v=4)),
    "dataclass": (Point, st.builds(Point, x=floats, at=moments, tags=st.tuples(texts))),
    "named tuple": (Line, st.builds(Line, texts, numbers)),
    "typed dict": (Options, st.fixed_dictionaries({}, optional={"until": days, "notes": st.lists(texts, max_size=2)})),
    "model": (Customer, st.builds(Customer, id=st.uuids(), address=addresses, credit=decimals)),
    "generic model": (Page[Address], st.builds(Page[Address], items=st.lists(addresses, max_size=2))),
    "optional": (Optional[date], st.none() | days),  # noqa: UP045
    "plain union": (int | str | None, st.none() | numbers | texts),
    "tagged union": (Pet, st.builds(Cat, lives=numbers) | st.builds(Dog, lives=numbers)),
    "keys": (dict[int, date], st.dictionaries(numbers, days, max_size=2)),
    "set": (set[UUID], st.sets(st.uuids(), max_size=3)),
    "tuple": (tuple[int, date], st.tuples(numbers, days)),
    "deep": (dict[str, list[tuple[Decimal, Colour]]], st.dictionaries(texts, st.lists(pairs, max_size=2), max_size=2)),
}  # fmt: skip


def same(one: Any, other: Any) -> bool:
    """Equal and of the same type. Times compare as text, because in a repeated hour no two zones are equal."""
    if isinstance(one, Point) and isinstance(other, Point):
        return (one.x, one.tags) == (other.x, other.tags) and same(one.at, other.at)
    if isinstance(one, datetime) and isinstance(other, datetime):
        return one.isoformat() == other.isoformat()
    return type(one) is type(other) and bool(one == other)


def sent_and_received(annotation: Any, value: Any) -> Any:
    """What a handler with one parameter of that type gets when it is enqueued with *value*."""

    def take(value: Any) -> None: ...

    take.__annotations__["value"] = annotation
    taking = handler("take")(take)
    stored = json.dumps(json.loads(taking.encode(value)))  # the database returns the same value as another text
    return taking.bind(stored)["value"]


def test_a_large_float_arrives_beside_an_equal_whole_number() -> None:
    annotation = tuple[int, Any, dict[str, list[float | str]], float]
    value = (10**18, 10**18, {"float": ["a", 1e18]}, -1e300)
    assert repr(sent_and_received(annotation, value)) == repr(value)

    def measure() -> float: ...

    form = ReturnCodec(measure)
    assert repr(form.decode(form.encode(1.7e18, field="result", max_bytes=100))) == "1.7e+18"
    with pytest.raises(Unstorable, match="does not fit"):
        form.decode('"many"')


@pytest.mark.parametrize("name", list(TYPES))
def test_every_usual_type_arrives_as_it_was_given(name: str) -> None:
    annotation, values = TYPES[name]

    def take(value: Any) -> None: ...

    take.__annotations__["value"] = annotation
    taking = handler("take")(take)

    @settings(max_examples=30, deadline=None, derandomize=True, suppress_health_check=list(HealthCheck))
    @given(values)
    def arrives(value: Any) -> None:
        assert same(taking.bind(json.dumps(json.loads(taking.encode(value))))["value"], value)

    arrives()


@settings(max_examples=200, deadline=None, derandomize=True, suppress_health_check=list(HealthCheck))
@given(st.lists(st.sampled_from(list(TYPES)), min_size=2, max_size=3, unique=True), st.data())
def test_of_any_union_no_other_value_than_the_given_arrives(members: list[str], data: st.DataObject) -> None:
    """For some unions, JSON does not show which member is meant. Such a value is refused, not changed."""
    union: Any = TYPES[members[0]][0]
    for name in members[1:]:
        union = union | TYPES[name][0]
    value = data.draw(st.one_of(*(TYPES[name][1] for name in members)))
    try:
        received = sent_and_received(union, value)
    except InvalidJob:
        return
    is_stored_as_int = type(value) is float and abs(value) >= 2**53 and type(received) is int  # limits.md says so
    assert same(received, int(value) if is_stored_as_int else value)


class Event(BaseModel):
    id: int


class Paid(Event):
    amount: int


class Seen(Event):
    """More of the same: nothing that could be lost."""


class Add(BaseModel):
    id: int


class Remove(BaseModel):
    id: int


class Login(BaseModel):
    name: str
    word: SecretStr


@pytest.mark.parametrize(
    ("annotation", "value", "field", "reason"),
    [
        (SecretStr, SecretStr("open sesame"), "payload.value", "is a secret"),
        (Login, Login(name="ann", word=SecretStr("open sesame")), "payload.value.word", "is a secret"),
        (Any, {"word": SecretStr("open sesame")}, "payload.value.word", "is a secret"),
        (Event, Paid(id=1, amount=990), "payload.value.amount", "is not a field of Event"),
        (list[Event], [Event(id=1), Paid(id=1, amount=990)], "payload.value[1].amount", "would be lost"),
        (dict, {1: 2}, "payload.value", "key of type int"),
        (Any, {"stock": {1: 2}}, "payload.value.stock", r"as in dict\[int, \.\.\.\]"),
        (bytes | str, "abcd", "payload.value", "would arrive as bytes"),
        (Add | Remove, Remove(id=7), "payload.value", "would arrive as Add"),
        (Any, b"abcd", "payload.value", "would arrive as str"),
        (Any, [math.nan], "payload.value[0]", "finite"),
        (str | date, date(2026, 2, 3), "payload.value", "would arrive as str"),
    ],
)
def test_a_value_that_would_arrive_changed_is_refused_with_its_field(
    annotation: Any, value: Any, field: str, reason: str
) -> None:
    with pytest.raises(InvalidJob, match=reason) as refused:
        sent_and_received(annotation, value)
    assert refused.value.field == field
    assert "sesame" not in str(refused.value)


class Cached(BaseModel):
    name: str
    seen: dict[str, int] = Field(default={}, exclude=True)
    _lock: object = PrivateAttr(default_factory=object)


class Open(BaseModel):
    model_config = ConfigDict(extra="allow")
    name: str


class Shown(BaseModel):
    word: SecretStr

    @field_serializer("word", when_used="json")
    def _written(self, word: SecretStr) -> str:
        return word.get_secret_value()


@pytest.mark.parametrize(
    ("annotation", "value", "received"),
    [
        (Event, Seen(id=3), Event(id=3)),
        (Open, Open(name="a", more=[1]), Open(name="a", more=[1])),  # type: ignore[call-arg]
        (Shown, Shown(word=SecretStr("x")), Shown(word=SecretStr("x"))),
        (dict[int, int], {1: 2}, {1: 2}),
        (list[int], (1, 2), [1, 2]),
        # What has no type of its own arrives in its usual text.
        (Any, date(2026, 2, 3), "2026-02-03"),
        (dict[str, Any], {"id": UUID(int=7), "to": Path("a")}, {"id": str(UUID(int=7)), "to": "a"}),
        (dict[str, Any], {"sum": Decimal("1.10")}, {"sum": "1.10"}),
        (dict, {"at": datetime(2026, 2, 3, tzinfo=UTC), "how": Colour.DEEP}, {"at": "2026-02-03T00:00:00Z", "how": 7}),
        (Any, (1, {"a": Event(id=1)}), [1, {"a": {"id": 1}}]),
    ],
)  # fmt: skip
def test_a_lossless_conversion_is_accepted(annotation: Any, value: Any, received: Any) -> None:
    assert sent_and_received(annotation, value) == received


def test_private_state_of_a_model_is_not_part_of_the_payload() -> None:
    received = sent_and_received(Cached, Cached(name="a", seen={"x": 1}))
    assert (received.name, received.seen) == ("a", {})

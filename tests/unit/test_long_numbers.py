"""A JSON number reaches a Decimal with all of its digits, and any other type as the nearest float."""

import json
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, Any

import pytest
from pydantic import BaseModel, BeforeValidator, Field

from supervisor import NewJob
from supervisor.core.model import long_numbers
from supervisor.core.model.signature import read_signature
from supervisor.dashboard.correction import _differ
from supervisor.errors import PayloadInvalid

LONG = "1.000000000000000001"


@pytest.mark.parametrize("number", [LONG, "-12345678901234567890.12", "9007199254740993.0", "1e23", "0.1", "19.90"])
def test_json_text_is_stored_with_the_numbers_that_it_has(number):
    stored = NewJob("pay", f'{{"amount": [{number}], "note": "{number}"}}').payload_json
    assert json.loads(stored, parse_float=Decimal) == {"amount": [Decimal(number)], "note": number}


@pytest.mark.parametrize("number", ["9007199254740993.0", "1e23"])
def test_a_whole_number_reaches_an_int_unchanged(number):
    def count(n: int) -> None: ...

    stored = NewJob("count", f'{{"n": {number}}}').payload_json
    assert read_signature("count", count).bind(stored, None) == {"n": Decimal(number)}


def test_a_value_that_is_too_deep_to_store_can_be_passed_on_to_its_check():
    text = "[" * 2000 + "]" * 2000
    assert long_numbers.dumps(long_numbers.loads(text)) == text


@pytest.mark.parametrize(
    ("shown", "typed", "is_edited"), [(1.0, LONG, True), (1.2345678901234567e19, "1.2345678901234567e+19", False)]
)
def test_the_dashboard_saves_a_number_only_if_its_digits_were_edited(shown, typed, is_edited):
    assert _differ(shown, long_numbers.loads(typed)) == is_edited


class Line(BaseModel):
    unit_price: Decimal = Field(validation_alias="unitPrice")
    weight: float = Field(strict=True)


@dataclass
class Fee:
    amount: Decimal | None


def pay(total: Decimal, lines: list[Line], fees: dict[int, Fee], rates: tuple[Decimal, int], extra: Any) -> None: ...


def test_only_the_decimals_among_the_arguments_get_all_digits():
    payload = """{"total": N, "lines": [{"unitPrice": N, "weight": N}], "fees": {"7": {"amount": N}}, "rates": [N, 1],
                  "extra": [N, "N"]}"""
    exact = Decimal(LONG)

    assert read_signature("pay", pay).bind(payload.replace("N", LONG), None) == {
        "total": exact,
        "lines": [Line(unitPrice=exact, weight=1.0)],
        "fees": {7: Fee(exact)},
        "rates": (exact, 1),
        "extra": [1.0, LONG],
    }


def from_german(value):
    return value.replace(".", "").replace(",", ".") if isinstance(value, str) else value


@pytest.mark.parametrize(
    ("annotation", "expected"),
    [
        (Annotated[Decimal, BeforeValidator(from_german)], "19.989999999999998"),
        (Annotated[Decimal, BeforeValidator(lambda value: round(value, 2))], "19.99"),
        (Annotated[Decimal, Field(strict=True)], "19.989999999999998"),
        (str | Decimal, "19.989999999999998"),
    ],
)
def test_a_number_is_validated_once_and_rounded_only_by_its_own_type(annotation, expected):
    calls = []

    def charge(amount: annotation, note: Annotated[str, BeforeValidator(lambda text: calls.append(text) or text)]): ...

    values = read_signature("charge", charge).bind('{"amount": 19.989999999999998, "note": "a"}', None)
    assert (values["amount"], calls) == (Decimal(expected), ["a"])


def test_a_constraint_refuses_a_number_that_would_fit_only_if_it_were_rounded():
    def charge(amount: Annotated[Decimal, Field(decimal_places=2)]) -> None: ...

    with pytest.raises(PayloadInvalid, match=r"amount \(decimal_max_places\)"):
        read_signature("charge", charge).bind(f'{{"amount": {LONG}}}', None)


def test_numbers_with_the_same_nearest_float_stay_apart():
    def split(shares: set[Decimal], rate: float, extra: Any) -> None: ...

    numbers = ["1.0", LONG, "1.000000000000000002"]
    text = f'{{"shares": [{", ".join(numbers)}], "rate": {LONG}, "extra": [{LONG}]}}'
    expected = {"shares": {*map(Decimal, numbers)}, "rate": 1.0, "extra": [1.0]}
    assert read_signature("split", split).bind(text, None) == expected

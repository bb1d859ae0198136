"""Imitates PostgreSQL's jsonb."""

import json
from decimal import Decimal
from typing import Any


def jsonb(text: str) -> Any:
    """What PostgreSQL's jsonb gives back: numbers are decimals without an exponent."""

    def number(digits: str) -> Any:
        plain = format(Decimal(digits), "f")
        return float(plain) if "." in plain else int(plain)

    return json.loads(text, parse_float=number)

"""The server reads from an array literal what was put into it."""

import json
import math

from supervisor.core.db.arrays import numbers, raw_json_array
from supervisor.core.db.sending import array


def test_numbers_and_texts_arrive_unchanged(db):
    for literal, kind, values in (
        (numbers, "bigint", []),
        (numbers, "bigint", [0, None, -(2**63), 2**63 - 1]),
        (numbers, "float8", [1e-9, 0.1 + 0.2, 1e22, None, math.inf, -math.inf, math.nan]),
        (array, "text", ["", None, "NULL", 'a "b", {c} \\', " é\n"]),
    ):
        [(read,)] = db.rows(f"select %s::{kind}[]", [literal(iter(values))])
        assert repr(read) == repr(values)


def test_documents_arrive_unchanged(db):
    for values in ([], [None], [{"item": 'a "b", {c} \\n \n\x01\x7f é'}, None, {"at": 1.5, "asked": [1, 2]}]):
        [(read,)] = db.rows("select %s::text[]", [raw_json_array(values).decode()])
        assert [one and json.loads(one) for one in read] == values

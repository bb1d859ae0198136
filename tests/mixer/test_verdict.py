"""The mixer's checks find what they are for: each case here breaks one rule."""

from typing import Any

import pytest

from tests.mixer.checker import Checker
from tests.mixer.ledger import Claim, End, Ledger
from tests.mixer.leftovers import leftovers
from tests.mixer.producer import KEYS, Asked
from tests.support.database import Database

ORDER = {"ordering_key": "o"}
RATE = {"rate_key": "r", "rate_limit": 1, "rate_period": 10, "rate_cost": 1}


def broken(options: dict[str, Any], second: tuple[float, float], kind: str = "mix.needy", **end: Any) -> set[str]:
    """The rules that two jobs break. The first runs from 10 to 11 and ends as *end* says."""
    payload = {"account": 1, "act": "cancel" if end.get("status") == "dead" else "ok"}
    asked = [
        Asked(kind, payload, {**options, "after": None}, 8.0, 8.1, id=1, created=True),
        Asked(kind, {**payload, "act": "ok"}, options, 8.2, 8.3, id=2, created=True),
    ]
    keys = {name: options.get(name, asked[0].option(name)) for name in KEYS}
    queue = options.get("queue", "default")
    claims = [Claim(1, 0, 10, 11, queue, **keys), Claim(2, 1, *second, queue, **keys)]
    ends = [End(1, 0, "done", None, 11)._replace(**end), End(2, 1, "done", None, second[1])]
    faults, _ = Checker(asked, {}, Ledger(sorted(claims, key=lambda claim: claim.began), ends)).verdict()
    return {fault.partition(":")[0] for fault in faults}


@pytest.mark.parametrize(
    ("rule", "options", "second"),
    [
        ("order", ORDER, (10.5, 12)),
        ("order", ORDER, (9, 9.5)),
        ("limits", {"concurrency_key": "c", "concurrency_limit": 1}, (10.5, 12)),
        ("rates", RATE, (19, 20)),
        ("times", {"in_": 1.5}, (9, 9.5)),
        ("times", {"start_within": 15}, (30, 31)),
        ("times", {"finish_within": 15}, (30, 31)),
        ("parents", {"after": [1]}, (10.5, 12)),
    ],
)
def test_a_job_that_ran_at_the_wrong_time_is_found(
    rule: str, options: dict[str, Any], second: tuple[float, float]
) -> None:
    assert broken(options, second) == {rule}
    assert broken(options, (21, 22)) == set()


def test_wrong_keys_and_outcomes_are_found() -> None:
    later = (11.1, 11.2)
    assert broken({"fair_key": "t:{account}"}, later) == {"keys"}
    assert broken({}, later, kind="mix.once") == {"unique"}
    assert broken({**ORDER, "on_dead": "hold"}, later, status="dead", reason="cancel") == {"order"}
    assert broken({"after": [1]}, later, status="dead", reason="cancel") == {"parents"}
    assert broken({}, later, kind="mix.plain", status="dead", reason="cancel") == {"when_dead"}
    assert broken({}, later, follows=2) == {"when_dead"}
    for end in ({"job": 3}, {"written": 1}, {"attempts": 2}, {"status": "cancelled", "reason": "operator"}):
        assert broken({}, later, **end) == {"ends"}


def test_rows_that_nothing_removes_are_found(db: Database) -> None:
    assert leftovers(db, 0) == []
    db.execute("insert into supervisor.gated (job_id, due_at) values (7, now())")
    db.execute("insert into supervisor.gate_note (gate, key) values (1, '7')")
    assert {row.partition(":")[0] for row in leftovers(db, 0)} == {"left in gated", "left in gate_note"}


@pytest.mark.parametrize(("claimed_at", "ends_as", "is_right"), [(10, 1, True), (10, 0, False), (8.5, 0, True)])
def test_a_dropped_replacement(claimed_at: float, ends_as: int, is_right: bool) -> None:
    asked = [Asked("mix.reused", {}, {"on_conflict": "replace"}, at, at + 0.1, 1, at == 8) for at in (8, 9)]
    ledger = Ledger([Claim(1, ends_as, claimed_at, 11)], [End(1, ends_as, "done", None, 11)])
    assert any(Checker(asked, {}, ledger).replaced()) is not is_right

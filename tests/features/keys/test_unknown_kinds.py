"""A job of a kind that no worker here knows does not hold up other jobs of its keys."""

from typing import Any

import pytest

from supervisor.core.db.statements import statement
from supervisor.core.model.claims import Mark
from tests.support.database import Database
from tests.support.gates import MINUTE, at_gate, bring_notes, gated, let_in, look
from tests.support.queue import Holder

KEYS: dict[str, dict[str, Any]] = {"concurrency": {"concurrency": ("c", 1)}, "rate": {"rate": ("r", 60, MINUTE)}}


@pytest.mark.parametrize("how", ["settled", "put back"])
@pytest.mark.parametrize("key", list(KEYS))
def test_a_job_of_an_unknown_kind_gives_its_keys_away(db: Database, key: str, how: str) -> None:
    """Claimed and settled, or put back in bulk: others of the key go on, and it waits at its gate again."""
    worker = Holder(db)
    strange = gated(worker.conn, kind="strange", **KEYS[key])
    known = gated(worker.conn, kind="known", **KEYS[key])
    look(worker.conn)
    assert let_in(db) == [strange]
    if how == "settled":
        [held] = worker.claim(10).jobs
        worker.settle(held, "unknown")
    else:
        done = worker.conn.execute(
            statement("put_back", "supervisor"),
            {
                "queues": ["default"], "priorities": [0], "mark_at": [Mark().at], "mark_id": [0], "known": ["known"],
                "due_s": 0.0, "limit_s": 3600.0, "limit": 100,
            },
        ).fetchone()  # fmt: skip
        assert done == (1, False)
    assert at_gate(db, strange) == key
    db.execute("update supervisor.rate set started_at = started_at - interval '1 h'")
    for _ in range(3):
        bring_notes(db)
        look(worker.conn)
    assert known in let_in(db)

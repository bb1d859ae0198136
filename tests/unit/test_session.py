"""A worker opens one session, even if several parts ask for it and attempts fail."""

from collections.abc import Awaitable, Callable

import pytest

from supervisor.core.db.queries import sessions as sessions_sql
from supervisor.errors import DatabaseUnavailable
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.worker.state.session import Session


class Link:
    """Answers each call with the next of *outcomes*."""

    def __init__(self, *outcomes: Exception | None) -> None:
        self._outcomes = list(outcomes)

    async def call(self, work: Callable[[object], Awaitable[None]]) -> None:
        outcome = self._outcomes.pop(0)
        if outcome is not None:
            raise outcome
        await work(None)


async def test_the_start_and_the_exchange_open_one_session_together(monkeypatch: pytest.MonkeyPatch) -> None:
    opened = []

    async def open_session(conn: object, schema: str, *, session: int, **_: object) -> None:
        opened.append(session)

    monkeypatch.setattr(sessions_sql, "open_session", open_session)
    board = Scoreboard.create(4)
    session = Session(Link(DatabaseUnavailable("away"), None, None), "s", parent=1, name="w", lease_s=9, board=board)
    with pytest.raises(DatabaseUnavailable):
        await session.open()  # the worker, as it starts
    await session.open()  # the exchange, which was woken meanwhile and claims jobs under it
    claimed_under = session.id
    await session.open()  # the worker tries again
    assert (session.id, board.read_header().session, opened) == (claimed_under, claimed_under, [claimed_under])

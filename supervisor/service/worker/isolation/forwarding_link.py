"""The link of a process for a single isolated run, which opens no connection unless the run needs one.

A new connection costs the server more than a short job. So the parent sends the four statements that every run needs:
opening the session, taking over the job, acknowledging it, and closing the session.

    the answer has a result        go on forwarding
    the statement did nothing      repeat it on a connection of our own
    it is unsure, or never comes   raise, as if a reply of the database were lost

Always true: any other statement opens the link's own connection, which is then used for all. So does any failure, which
is why no late answer can be taken for that of another statement, and a dead or frozen parent only delays the run.

Elsewhere: the parent's side (service/parent/workers/isolation/statement_forwarder.py).
"""

import asyncio
import base64
import pickle
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from supervisor.core.db.connections.link import Link
from supervisor.core.db.connections.service_connection import ServiceConnection
from supervisor.core.settings import Settings
from supervisor.errors import DatabaseUnavailable
from supervisor.service.wire.hand_over_messages import FORWARDED_QUERIES, ForwardQuery, HandlerCall, QueryAnswer

_MAX_CALL_SIZE: Final = 500_000  # keeps an answer below the size limit of a message
_NO_ANSWER: Final = QueryAnswer(None, unsure=True)


class ForwardingLink(Link):
    """A link that can *send* a statement to the parent, if it is a `partial` of a query with only keywords."""

    def __init__(self, conninfo: str, settings: Settings, *, name: str, send: Callable[[ForwardQuery], object]) -> None:
        super().__init__(
            conninfo,
            name=name,
            statement_timeout_s=settings.statement_timeout_s,
            connect_timeout_s=settings.connect_timeout_s,
        )
        self._send = send
        self._parent_timeout_s = min(settings.statement_timeout_s, settings.lease_s / 10)
        self._forwards = True
        self._answer: asyncio.Future[QueryAnswer] | None = None

    def note_call(self, call: HandlerCall) -> None:
        """Note that *call* is about to be taken over. Large payloads do not pass through the parent."""
        self._forwards &= call.size <= _MAX_CALL_SIZE

    def answered(self, answer: QueryAnswer) -> None:
        """Pass on the parent's *answer*, unless the wait for it has ended."""
        if self._answer is not None and not self._answer.done():
            self._answer.set_result(answer)

    def parent_gone(self) -> None:
        """Stop waiting for the parent."""
        self._forwards = False
        self.answered(_NO_ANSWER)

    async def _call[T](self, work: Callable[[ServiceConnection], Awaitable[T]], timeout_s: float) -> T:
        if self._forwards and isinstance(work, partial) and work.func.__name__ in FORWARDED_QUERIES:
            answer = await self._ask(ForwardQuery(work.func.__name__, work.keywords))
            if answer.result is not None:
                result: T = pickle.loads(base64.b64decode(answer.result))  # noqa: S301 - the parent has written it
                return result
            if answer.unsure:
                raise DatabaseUnavailable("no answer through the parent process", unsure=True)
        self._forwards = False
        return await super()._call(work, timeout_s)

    async def _ask(self, request: ForwardQuery) -> QueryAnswer:
        loop = asyncio.get_running_loop()
        self._answer = loop.create_future()
        timer = loop.call_later(self._parent_timeout_s, self.answered, _NO_ANSWER)
        answer = _NO_ANSWER
        try:
            self._send(request)
            answer = await self._answer
        finally:
            timer.cancel()
            self._forwards &= answer.result is not None
        return answer

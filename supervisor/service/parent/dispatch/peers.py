"""Reads which other supervisors have had room lately, and what they serve.

Only a stream of single jobs causes a read: one for ten jobs at most, and one in two seconds. An idle supervisor sends
nothing.

Always true: the list only saves claims, and may be wrong. Without a recent list there are no peers, so the supervisor
claims every job at once.

Elsewhere: each supervisor's row (heartbeat.py); what the list is for (peer_order.py).
"""

import asyncio
import time
from collections.abc import Sequence
from typing import Final

from supervisor.core.db.connections.link import DatabaseError
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.metrics import metrics
from supervisor.core.runtime.log import get_logger
from supervisor.errors import DatabaseUnavailable
from supervisor.service.parent.dispatch.peer_order import Claimant

_JOBS_PER_READ: Final = 10
_READ_EVERY_S: Final = 2.0
_VALID_S: Final = 5.0

log = get_logger("waker")


class Peers:
    """The peers of the supervisor with the id *parent*."""

    def __init__(self, link: AnyLink, schema: str, parent: int) -> None:
        self._link = link
        self._schema = schema
        self._parent_id = parent
        self._claimants: Sequence[Claimant] = ()
        self._kinds_by_digest: dict[str, frozenset[str]] = {}
        self._valid_until = 0.0
        self._jobs_since_read = 0
        self._wanted = asyncio.Event()

    def for_job(self) -> Sequence[Claimant]:
        """Return the peers, and count a job towards the next read."""
        self._jobs_since_read += 1
        if self._jobs_since_read >= _JOBS_PER_READ:
            self._wanted.set()
        return self._claimants if time.monotonic() < self._valid_until else ()

    async def run(self) -> None:
        """Read the peers whenever that is due, until cancelled."""
        while True:
            await self._wanted.wait()
            self._wanted.clear()
            self._jobs_since_read = 0
            try:
                await self._read()
            except (DatabaseUnavailable, DatabaseError) as error:
                metrics().errors.labels("peers").inc()
                log.debug("peers.unread", reason=str(error))  # the heartbeat uses the same table, and reports faults
            await asyncio.sleep(_READ_EVERY_S)

    async def _read(self) -> None:
        peers = await self._link.call(lambda conn: parent_sql.peers(conn, self._schema, parent=self._parent_id))
        digests = {peer.handlers for peer in peers}
        kinds = {digest: known for digest, known in self._kinds_by_digest.items() if digest in digests}
        if unknown := digests - kinds.keys():
            kinds |= await self._link.call(lambda conn: parent_sql.kinds_by_digest(conn, self._schema, unknown))
        self._kinds_by_digest = kinds
        self._claimants = [Claimant(peer.id, peer.queues, kinds.get(peer.handlers, frozenset())) for peer in peers]
        self._valid_until = time.monotonic() + _VALID_S

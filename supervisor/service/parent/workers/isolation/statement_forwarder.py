"""Sends the routine statements of isolated runs, on connections that outlast their processes.

Always true: each statement is sent at most once, and not if its worker has exited meanwhile. The parent's own tasks
never wait for these connections, which are open only while isolated jobs run.

Elsewhere: the worker's side, which also handles all errors (service/worker/isolation/forwarding_link.py).
"""

import asyncio
import base64
import pickle
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from supervisor.core.db.connections.link import DatabaseError
from supervisor.core.db.connections.service_connection import ServiceConnection
from supervisor.core.db.connections.shared_links import SharedLinks
from supervisor.core.db.queries import sessions as sessions_sql
from supervisor.core.db.queries import worker as worker_sql
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.platform.cgroup import usable_cpus
from supervisor.errors import DatabaseUnavailable, SessionClosed
from supervisor.service.parent.common import Common
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.wire.hand_over_messages import ForwardQuery, QueryAnswer

_QUERIES: Final[Mapping[str, Callable[..., Awaitable[object]]]] = {
    "open_session": sessions_sql.open_session,
    "take_over": worker_sql.take_over,
    "work": worker_sql.work,
    "close_session": sessions_sql.close_session,
}
_IDLE_S: Final = 30.0

log = get_logger("fleet")


class StatementForwarder:
    """The forwarder of one parent. It has at most as many connections as processes can start at once."""

    def __init__(self, common: Common) -> None:
        self._links = SharedLinks(
            lambda: common.new_link("pg-supervisor isolated"),
            max_links=min(usable_cpus(), common.settings.isolated_workers),
            kept_s=_IDLE_S,
            free_wait_s=0.0,
        )
        self._requests: asyncio.Queue[tuple[WorkerProcess, ForwardQuery]] = asyncio.Queue()

    def request(self, worker: WorkerProcess, message: ForwardQuery) -> None:
        """Send the statement of *message* soon, and answer *worker*."""
        self._requests.put_nowait((worker, message))

    async def run(self) -> None:
        """Serve the requests until cancelled."""
        while True:
            first = await self._requests.get()
            try:
                await self._serve_until_idle(first)
            finally:
                await self._links.close()

    async def _serve_until_idle(self, request: tuple[WorkerProcess, ForwardQuery]) -> None:
        async with asyncio.TaskGroup() as tasks:
            while True:
                tasks.create_task(self._serve(*request))
                try:
                    async with asyncio.timeout(_IDLE_S):
                        request = await self._requests.get()
                except TimeoutError:
                    return

    async def _serve(self, worker: WorkerProcess, message: ForwardQuery) -> None:
        async def query(conn: ServiceConnection) -> object:
            return await _QUERIES[message.query](conn, **message.arguments) if worker.alive else None

        try:
            result = await self._links.call(query)
        except (DatabaseUnavailable, DatabaseError, SessionClosed) as error:
            log.debug("isolated.not_relayed", slot=worker.number, query=message.query, reason=repr(error))
            worker.send(QueryAnswer(None, unsure=isinstance(error, DatabaseUnavailable) and error.unsure))
        else:
            worker.send(QueryAnswer(base64.b64encode(pickle.dumps(result)).decode()))

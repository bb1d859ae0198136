"""Rebuilds bloated indexes of the queue's tables, while jobs keep running.

    every 6 x SUPERVISOR_WATCH_EVERY_S, in each supervisor:
    check sizes and statistics --nothing to do--> next check
      '--> open a connection; one supervisor becomes the leader (the others wait for their next check)
             '--> drop leftovers of earlier rebuilds --> wait until nothing blocks --> reindex concurrently
                  at most one index per check              '--> still blocked after 30 s: next check

A concurrent rebuild blocks no claims, but it waits for the table's writers and readers, and for every older snapshot in
the database. The table is not vacuumed meanwhile, so a rebuild does not start while such a transaction is old. Each
wait has a timeout, and so has the whole rebuild. If a migration or a manual vacuum needs a conflicting lock, the
rebuild is cancelled within a second or two.

The table `rebuild` stores each index's last result for all supervisors. The delay before the next attempt doubles if
the rebuild failed, did not shrink the index, or was soon needed again.

Always true: a drain cancels a rebuild instead of waiting for it. At most one rebuild runs in the cluster. Only indexes
of our own tables are touched, and only leftovers that are named after one of them.

Elsewhere: the leader's work (reindex_round.py); when an index may be rebuilt (reindex_policy.py); the statements
(db/queries/reindex.py); the bloat estimate (db/queries/database_health.sql).
"""

import asyncio
import random
import time
from typing import Final

from supervisor.db.connections.link import DatabaseError, first_line
from supervisor.db.connections.listener import CORRECT_THE_ADDRESS
from supervisor.db.connections.service_connection import ServiceConnection
from supervisor.db.connections.shared_links import Caller
from supervisor.db.queries import reindex as reindex_sql
from supervisor.db.queries.database_health import IndexFigures
from supervisor.db.queries.reindex import Past
from supervisor.db.schema.naming import identity_async
from supervisor.errors import DatabaseUnavailable
from supervisor.metrics import metrics
from supervisor.parent.idle_backoff import IdleBackoff
from supervisor.parent.maintenance.reindex_round import GaveWay, Hindered, RebuildLimits, RebuildRefused, ReindexRound
from supervisor.parent.periodic import Periodic
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.settings import Settings

EVERY: Final = 6
"""Metrics refresh intervals between two checks. Table statistics are read at the same rate."""
_AT_REST: Final = 2.5
_SHARE: Final = 0.5
_REFUSED_S: Final = 3600.0
_LOG_AGAIN_S: Final = 24 * 3600.0
_LOG_WAIT_S: Final = 3600.0
_BY_HAND: Final = "to turn off index rebuilds, set SUPERVISOR_REBUILD_INDEXES_MB=0"
_REMEDIES: Final = {
    "55P03": "see which transactions stay open (supervisor doctor)",
    "57014": (
        "if the rebuild needs longer than its timeout, rebuild the index manually; otherwise find out who cancelled it"
    ),
    "53100": "the disk is full: a rebuild needs room for a second index",
}

log = get_logger("rebuild")


class Reindexer:
    """Finds and rebuilds bloated indexes. *address* is the database's URL, unless SUPERVISOR_LISTEN_DATABASE_URL is
    set.
    """

    def __init__(
        self,
        link: Caller,
        settings: Settings,
        address: str,
        *,
        periodic: Periodic,
        idle: IdleBackoff,
        limits: RebuildLimits | None = None,
    ) -> None:
        self._link = link
        self._schema = settings.schema_
        direct = settings.listen_database_url
        self._address = direct.get_secret_value() if direct else address
        self._connect_timeout_s = settings.connect_timeout_s
        self._least_bytes = settings.rebuild_indexes_mb * 2**20 if settings.runtime_ddl else 0
        self._every_s = settings.watch_every_s * EVERY
        self._periodic = periodic
        self._idle = idle
        self._limits = limits or RebuildLimits()
        self._soon = asyncio.Event()
        self._stopped = False
        self._looking: asyncio.Task[bool] | None = None
        self._refused: dict[str | None, float] = {}  # table -> not tried until then; None: all tables
        self._refusals = LogThrottle(_LOG_AGAIN_S)
        self._waits = LogThrottle(_LOG_WAIT_S)
        for outcome in ("done", "failed", "gave_way"):
            metrics().rebuilds.labels(outcome)  # starts at 0, so that the first one counts as an increase

    async def run(self) -> None:
        """Check periodically until cancelled."""
        while True:
            self._soon.clear()
            await self._idle.wait(self._soon, self._every_s * random.uniform(0.9, 1.1), self._every_s * _AT_REST)
            if not self._least_bytes or self._stopped:
                continue
            self._looking = asyncio.get_running_loop().create_task(self._periodic.run(self.look, "rebuild"))
            try:
                await self._looking
            except asyncio.CancelledError:
                task = asyncio.current_task()
                if task is None or task.cancelling():
                    raise  # otherwise stop() cancelled only this check

    def stop(self) -> None:
        """Cancel a running rebuild, and start no more."""
        self._stopped = True
        if self._looking is not None:
            self._looking.cancel()

    async def look(self) -> None:
        """Check once, and rebuild an index if needed. Raises the errors of the shared connection."""
        left, chosen = await self._link.call(self._wanted)
        if not left and chosen is None:
            return
        limits = self._limits
        try:
            async with reindex_sql.opened(
                self._address,
                self._schema,
                connect_timeout_s=self._connect_timeout_s,
                lock_s=limits.lock_s,
                work_s=limits.work_s,
            ) as conn:
                if conn is None:
                    return
                wanted = await self._link.call(lambda shared: identity_async(shared, self._schema))
                if elsewhere := (await identity_async(conn, self._schema)).instead_of(wanted):
                    self._refuse(f"the URL for LISTEN and index rebuilds {elsewhere}", CORRECT_THE_ADDRESS, None)
                else:
                    await self._lead(ReindexRound(conn, self._link, self._schema, limits))
        except reindex_sql.Pooled:
            self._refuse(
                "the connection goes through a transaction-mode pooler, where the timeouts of a rebuild would not "
                "apply",
                "set SUPERVISOR_LISTEN_DATABASE_URL to a direct URL; if it already is one, or uses a pooler in "
                "session mode, list its host in SUPERVISOR_DIRECT_HOSTS",
                None,
            )
        except RebuildRefused as refused:
            self._refuse(refused.reason, refused.remedy, refused.table)
        except Hindered as hindered:
            self._log_wait(hindered)
        except GaveWay as way:
            metrics().rebuilds.labels("gave_way").inc()
            log.info("rebuild.gave_way", reason=str(way), did="cancelled the rebuild; it will be retried later")
        except (DatabaseUnavailable, DatabaseError) as error:
            metrics().rebuilds.labels("failed").inc()
            code = error.sqlstate if isinstance(error, DatabaseError) else None
            log.warning(
                "rebuild.failed",
                reason=first_line(error),
                did="will drop what this rebuild left behind, and retry later",
                remedy=_REMEDIES.get(code or "", "none needed, if a later attempt succeeds"),
            )

    async def _wanted(
        self, conn: ServiceConnection
    ) -> tuple[list[tuple[IndexFigures, str]], tuple[IndexFigures, Past | None] | None]:
        """Return the leftovers of earlier rebuilds, and the most bloated index that is eligible for a rebuild."""
        found = await reindex_sql.state(conn, self._schema)
        left = [(index, of) for index, of in found.left if self._may_try(index.table)]
        fat = [
            index
            for index in found.indexes
            if self._may_try(index.table)
            and index.bytes >= self._least_bytes
            and (index.gain_bytes or 0) > _SHARE * index.bytes
        ]
        if not fat:
            return left, None
        past = await reindex_sql.past(conn, self._schema)
        ready = [index for index in fat if index.name not in past or past[index.name].next_s <= 0]
        chosen = max(ready, key=lambda index: index.gain_bytes or 0, default=None)
        return left, None if chosen is None else (chosen, past.get(chosen.name))

    async def _lead(self, round_: ReindexRound) -> None:
        left, chosen = await self._wanted(round_.conn)  # again: another leader may have just finished
        for index, _ in left:
            await round_.clear(index)
        if chosen is not None:
            await round_.rebuild(*chosen)

    def _refuse(self, reason: str, remedy: str, table: str | None) -> None:
        self._refused[table] = time.monotonic() + _REFUSED_S
        if self._refusals.allow(reason) is not None:
            log.warning(
                "rebuild.refused",
                reason=reason,
                did="not rebuilding bloated indexes",
                remedy=f"{remedy}; {_BY_HAND}",
            )

    def _may_try(self, table: str) -> bool:
        now = time.monotonic()
        return all(self._refused.get(key, now) <= now for key in (table, None))

    def _log_wait(self, hindered: Hindered) -> None:
        obstacle = hindered.by
        self._waits.tell(
            log.info,
            "rebuild.waits",
            index=hindered.index,
            kind=obstacle.kind,
            name=obstacle.name,
            pid=obstacle.pid,
            age_s=None if obstacle.age_s is None else round(obstacle.age_s),
            reason="a rebuild would wait for it",
            remedy="none needed, if it finishes by itself; otherwise run `supervisor doctor`",
        )

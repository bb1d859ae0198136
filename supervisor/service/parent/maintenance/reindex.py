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
(core/db/queries/reindex.py); the bloat estimate (core/db/queries/database_health.sql).
"""

import asyncio
import random
import time
from typing import Final

from supervisor.core.db.connections.link import DatabaseError, first_line
from supervisor.core.db.connections.listener import LISTEN_URL_REMEDY
from supervisor.core.db.connections.service_connection import ServiceConnection
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries import reindex as reindex_sql
from supervisor.core.db.queries.database_health import IndexStats
from supervisor.core.db.queries.reindex import LastRebuild
from supervisor.core.db.schema.naming import identity_async
from supervisor.core.metrics import metrics
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.settings import Settings
from supervisor.errors import DatabaseUnavailable
from supervisor.service.parent.idle_backoff import IdleBackoff
from supervisor.service.parent.maintenance.reindex_round import (
    RebuildBlocked,
    RebuildLimits,
    RebuildRefused,
    RebuildYielded,
    ReindexRound,
)
from supervisor.service.parent.periodic import Periodic

REFRESHES_PER_CHECK: Final = 6
"""Metrics refresh intervals between two checks. Table statistics are read at the same rate."""
_IDLE_SLOWDOWN: Final = 2.5
_MIN_BLOAT_RATIO: Final = 0.5
_RETRY_REFUSED_S: Final = 3600.0
_LOG_AGAIN_S: Final = 24 * 3600.0
_LOG_WAIT_S: Final = 3600.0
_HOW_TO_DISABLE: Final = "to turn off index rebuilds, set SUPERVISOR_REBUILD_INDEXES_MB=0"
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
        link: AnyLink,
        settings: Settings,
        address: str,
        *,
        periodic: Periodic,
        idle: IdleBackoff,
        limits: RebuildLimits | None = None,
    ) -> None:
        self._link = link
        self._schema = settings.schema_
        direct_url = settings.listen_database_url
        self._url = direct_url.get_secret_value() if direct_url else address
        self._connect_timeout_s = settings.connect_timeout_s
        self._min_bytes = settings.rebuild_indexes_mb * 2**20 if settings.runtime_ddl else 0
        self._every_s = settings.watch_every_s * REFRESHES_PER_CHECK
        self._periodic = periodic
        self._idle = idle
        self._limits = limits or RebuildLimits()
        self._wakeup = asyncio.Event()
        self._stopped = False
        self._check_task: asyncio.Task[bool] | None = None
        self._refused_until: dict[str | None, float] = {}  # table -> not tried until then; None: all tables
        self._refusal_log_throttle = LogThrottle(_LOG_AGAIN_S)
        self._wait_log_throttle = LogThrottle(_LOG_WAIT_S)
        for outcome in ("done", "failed", "gave_way"):
            metrics().rebuilds.labels(outcome)  # starts at 0, so that the first one counts as an increase

    async def run(self) -> None:
        """Check periodically until cancelled."""
        while True:
            self._wakeup.clear()
            await self._idle.wait(
                self._wakeup, self._every_s * random.uniform(0.9, 1.1), self._every_s * _IDLE_SLOWDOWN
            )
            if not self._min_bytes or self._stopped:
                continue
            self._check_task = asyncio.get_running_loop().create_task(self._periodic.run(self.run_once, "rebuild"))
            try:
                await self._check_task
            except asyncio.CancelledError:
                task = asyncio.current_task()
                if task is None or task.cancelling():
                    raise  # otherwise stop() cancelled only this check

    def stop(self) -> None:
        """Cancel a running rebuild, and start no more."""
        self._stopped = True
        if self._check_task is not None:
            self._check_task.cancel()

    async def run_once(self) -> None:
        """Check once, and rebuild an index if needed. Raises the errors of the shared connection."""
        leftovers, candidate = await self._link.call(self._find_work)
        if not leftovers and candidate is None:
            return
        limits = self._limits
        try:
            async with reindex_sql.connect_with_rebuild_lock(
                self._url,
                self._schema,
                connect_timeout_s=self._connect_timeout_s,
                lock_s=limits.lock_s,
                work_s=limits.work_s,
            ) as conn:
                if conn is None:
                    return
                expected_identity = await self._link.call(lambda shared: identity_async(shared, self._schema))
                if mismatch := (await identity_async(conn, self._schema)).describe_difference(expected_identity):
                    self._refuse(f"the URL for LISTEN and index rebuilds {mismatch}", LISTEN_URL_REMEDY, None)
                else:
                    await self._run_as_leader(ReindexRound(conn, self._link, self._schema, limits))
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
        except RebuildBlocked as blocked:
            self._log_wait(blocked)
        except RebuildYielded as yielded:
            metrics().rebuilds.labels("gave_way").inc()
            log.info("rebuild.gave_way", reason=str(yielded), did="cancelled the rebuild; it will be retried later")
        except (DatabaseUnavailable, DatabaseError) as error:
            metrics().rebuilds.labels("failed").inc()
            code = error.sqlstate if isinstance(error, DatabaseError) else None
            log.warning(
                "rebuild.failed",
                reason=first_line(error),
                did="will drop what this rebuild left behind, and retry later",
                remedy=_REMEDIES.get(code or "", "none needed, if a later attempt succeeds"),
            )

    async def _find_work(
        self, conn: ServiceConnection
    ) -> tuple[list[tuple[IndexStats, str]], tuple[IndexStats, LastRebuild | None] | None]:
        """Return the leftovers of earlier rebuilds, and the most bloated index that is eligible for a rebuild."""
        state = await reindex_sql.index_inventory(conn, self._schema)
        leftovers = [(index, original) for index, original in state.leftovers if self._may_try(index.table)]
        bloated = [
            index
            for index in state.indexes
            if self._may_try(index.table)
            and index.bytes >= self._min_bytes
            and (index.gain_bytes or 0) > _MIN_BLOAT_RATIO * index.bytes
        ]
        if not bloated:
            return leftovers, None
        past_rebuilds = await reindex_sql.last_rebuilds(conn, self._schema)
        eligible = [
            index for index in bloated if index.name not in past_rebuilds or past_rebuilds[index.name].next_s <= 0
        ]
        candidate = max(eligible, key=lambda index: index.gain_bytes or 0, default=None)
        return leftovers, None if candidate is None else (candidate, past_rebuilds.get(candidate.name))

    async def _run_as_leader(self, round_: ReindexRound) -> None:
        leftovers, candidate = await self._find_work(round_.conn)  # again: another leader may have just finished
        for index, _ in leftovers:
            await round_.drop_leftover(index)
        if candidate is not None:
            await round_.rebuild(*candidate)

    def _refuse(self, reason: str, remedy: str, table: str | None) -> None:
        self._refused_until[table] = time.monotonic() + _RETRY_REFUSED_S
        if self._refusal_log_throttle.allow(reason) is not None:
            log.warning(
                "rebuild.refused",
                reason=reason,
                did="not rebuilding bloated indexes",
                remedy=f"{remedy}; {_HOW_TO_DISABLE}",
            )

    def _may_try(self, table: str) -> bool:
        now = time.monotonic()
        return all(self._refused_until.get(key, now) <= now for key in (table, None))

    def _log_wait(self, blocked: RebuildBlocked) -> None:
        obstacle = blocked.obstacle
        self._wait_log_throttle.emit(
            log.info,
            "rebuild.waits",
            index=blocked.index,
            kind=obstacle.kind,
            name=obstacle.name,
            pid=obstacle.pid,
            age_s=None if obstacle.age_s is None else round(obstacle.age_s),
            reason="a rebuild would wait for it",
            remedy="none needed, if it finishes by itself; otherwise run `supervisor doctor`",
        )

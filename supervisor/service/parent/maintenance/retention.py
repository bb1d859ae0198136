"""Deletes expired rows, and creates and drops the partitions of the history.

    each minute --> one statement deletes a few rows for every chore
                      '-- chores with more to do (all, if it fails) --> take turns, one batch each, until done
    each hour   --> partitions; without SUPERVISOR_RUNTIME_DDL, one more chore empties the expired ones instead

Always true: a failing or long chore delays no other chore. Only one supervisor at a time runs a chore, and the others
try again a minute later.

Elsewhere: batch size and pacing (db/chores.py); what each chore deletes (db/schema/functions/091_retention.sql).
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from supervisor.core.db.chores import Chore
from supervisor.core.db.connections.link import DatabaseError
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries import retention as retention_sql
from supervisor.core.db.queries.worker import Connection
from supervisor.core.db.schema.constants import PRUNED
from supervisor.core.runtime.log import get_logger
from supervisor.core.settings import Settings
from supervisor.service.parent.periodic import Periodic

_EVERY_S: Final = 60.0
_PARTITIONS_EVERY_S: Final = 3600.0
_PARTITIONS_AHEAD: Final = 3
_PROBE_ROWS: Final = 20
_MAX_PIECE_ROWS: Final = 5000

log = get_logger("tender")


class Retention:
    """Removes old rows for one supervisor."""

    def __init__(self, link: AnyLink, settings: Settings, *, periodic: Periodic) -> None:
        self._link = link
        self._schema = settings.schema_
        self._retention_s = settings.kept_s
        self._periodic = periodic
        self._chore_names = PRUNED if settings.runtime_ddl else (*PRUNED, "expired_days")
        self._chores = [Chore(name, link, _MAX_PIECE_ROWS) for name in self._chore_names]
        self._partitions = Chore("partitions", link, 1)
        self._partitions_due_at = 0.0 if settings.runtime_ddl else math.inf

    async def run(self) -> None:
        """Remove old rows until cancelled."""
        while True:
            deadline = time.monotonic() + _EVERY_S
            await self.round(deadline)
            await asyncio.sleep(deadline - time.monotonic())

    async def round(self, deadline: float) -> None:
        """Do all that is due, but begin no new turn of the chores after *deadline* (monotonic)."""
        if time.monotonic() >= self._partitions_due_at:
            await self._periodic.run(self._maintain_partitions, "retention")
        probe_succeeded = await self._periodic.run(self._probe_chores, "retention")
        due = [chore for chore in self._chores if chore.has_more or not probe_succeeded]
        while due:
            for chore in due:
                await self._periodic.run(partial(self._run_piece, chore), "retention")
                await asyncio.sleep(chore.pause_s)
            due = [chore for chore in due if chore.has_more and time.monotonic() < deadline]

    async def _probe_chores(self) -> None:
        counts = await self._link.call(
            lambda conn: retention_sql.prune(
                conn, self._schema, self._chore_names, keep=self._retention_s, limit=_PROBE_ROWS
            )
        )
        for chore, count in zip(self._chores, counts, strict=True):
            chore.record_piece(0, more=count > 0)

    async def _run_piece(self, chore: Chore) -> None:
        schema, keep = self._schema, self._retention_s
        [count] = await chore.run_piece(
            lambda conn, size: retention_sql.prune(conn, schema, [chore.name], keep=keep, limit=size),
            partial(retention_sql.set_dead_aside, schema=schema, keep=keep) if chore.name == "dead" else None,
        )
        chore.record_piece(count, more=2 * count >= chore.size)  # a batch can be short because rows were locked

    async def _maintain_partitions(self) -> None:
        schema, keep_s = self._schema, max(self._retention_s["done"].values())
        await self._partitions.run_piece(
            lambda conn, _: retention_sql.make_partitions(conn, schema, days_ahead=_PARTITIONS_AHEAD)
        )
        try:
            await self._for_each_partition(
                "history.dropped", lambda conn, _: retention_sql.drop_partitions(conn, schema, keep_s=keep_s)
            )
            await self._for_each_partition(
                "history.compacted", lambda conn, _: retention_sql.compact_partition(conn, schema)
            )
        except DatabaseError as error:
            if error.sqlstate != "55P03":
                raise
            log.info(
                "history.busy", did="keeping old partitions for now, because another session is reading the history"
            )
        else:
            self._partitions.record_piece(0, more=False)
            self._partitions_due_at = time.monotonic() + _PARTITIONS_EVERY_S

    async def _for_each_partition(self, event: str, work: Callable[[Connection, int], Awaitable[list[str]]]) -> None:
        """Repeat *work* while it finds a partition, and log their names."""
        names: list[str] = []
        try:
            while partitions := await self._partitions.run_piece(work):
                names += partitions
                await asyncio.sleep(self._partitions.pause_s)
        finally:
            if names:
                log.info(event, partitions=names)

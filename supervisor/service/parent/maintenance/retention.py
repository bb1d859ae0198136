"""Deletes expired rows, and creates and drops the partitions of the history.

    each minute --> one statement deletes a few rows for every task
                      '-- tasks with more to do (all, if it fails) --> take turns, one batch each, until done
    each hour   --> partitions; without SUPERVISOR_RUNTIME_DDL, one more task empties the expired ones instead

Always true: a failing or long task delays no other task. Only one supervisor at a time runs a task, and the others
try again a minute later.

Elsewhere: batch sizes (db/maintenance_task.py); what each task deletes (db/schema/functions/091_retention.sql).
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from supervisor.core.db.connections.link import DatabaseError
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.maintenance_task import MaintenanceTask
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
_MAX_BATCH_ROWS: Final = 5000

log = get_logger("tender")


class Retention:
    """Removes old rows for one supervisor."""

    def __init__(self, link: AnyLink, settings: Settings, *, periodic: Periodic) -> None:
        self._link = link
        self._schema = settings.schema_
        self._retention_s = settings.kept_s
        self._periodic = periodic
        self._task_names = PRUNED if settings.runtime_ddl else (*PRUNED, "expired_days")
        self._tasks = [MaintenanceTask(name, link, _MAX_BATCH_ROWS) for name in self._task_names]
        self._partitions = MaintenanceTask("partitions", link, 1)
        self._partitions_due_at = 0.0 if settings.runtime_ddl else math.inf

    async def run(self) -> None:
        """Remove old rows until cancelled."""
        while True:
            deadline = time.monotonic() + _EVERY_S
            await self.round(deadline)
            await asyncio.sleep(deadline - time.monotonic())

    async def round(self, deadline: float) -> None:
        """Do all that is due, but begin no new turn of the tasks after *deadline* (monotonic)."""
        if time.monotonic() >= self._partitions_due_at:
            await self._periodic.run(self._maintain_partitions, "retention")
        probe_succeeded = await self._periodic.run(self._probe_tasks, "retention")
        due = [task for task in self._tasks if task.has_more or not probe_succeeded]
        while due:
            for task in due:
                await self._periodic.run(partial(self._run_batch, task), "retention")
                await asyncio.sleep(task.pause_s)
            due = [task for task in due if task.has_more and time.monotonic() < deadline]

    async def _probe_tasks(self) -> None:
        counts = await self._link.call(
            lambda conn: retention_sql.prune(
                conn, self._schema, self._task_names, keep=self._retention_s, limit=_PROBE_ROWS
            )
        )
        for task, count in zip(self._tasks, counts, strict=True):
            task.record_batch(0, more=count > 0)

    async def _run_batch(self, task: MaintenanceTask) -> None:
        schema, keep = self._schema, self._retention_s
        [count] = await task.run_batch(
            lambda conn, size: retention_sql.prune(conn, schema, [task.name], keep=keep, limit=size),
            partial(retention_sql.set_dead_aside, schema=schema, keep=keep) if task.name == "dead" else None,
        )
        task.record_batch(count, more=2 * count >= task.size)  # a batch can be short because rows were locked

    async def _maintain_partitions(self) -> None:
        schema, keep_s = self._schema, max(self._retention_s["done"].values())
        await self._partitions.run_batch(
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
            self._partitions.record_batch(0, more=False)
            self._partitions_due_at = time.monotonic() + _PARTITIONS_EVERY_S

    async def _for_each_partition(self, event: str, work: Callable[[Connection, int], Awaitable[list[str]]]) -> None:
        """Repeat *work* while it finds a partition, and log their names."""
        names: list[str] = []
        try:
            while partitions := await self._partitions.run_batch(work):
                names += partitions
                await asyncio.sleep(self._partitions.pause_s)
        finally:
            if names:
                log.info(event, partitions=names)

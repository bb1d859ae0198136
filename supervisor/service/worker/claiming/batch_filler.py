"""Claims the rest of the batches that an ordinary claim has begun, from the jobs that can join them.

The ordinary claim decides whose turn it is. A batch then takes later jobs of the same lane, past those of other
tenants and kinds. Only a worker with a batch handler imports this module.

Always true: each search reads a bounded number of rows. While the searches for a kind find nothing, they take
about a tenth of the time at most.

Elsewhere: which jobs share a call (core/model/inherited.py); the statement (functions/052_fill_batches.sql).
"""

import time
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from supervisor.core.db.connections.link import Link
from supervisor.core.db.queries import worker as worker_sql
from supervisor.core.model.claims import BatchRequest, ClaimedJob, Lane, WorkAnswer
from supervisor.core.model.handler import Handler
from supervisor.core.model.hooks import hooks
from supervisor.core.model.inherited import batch_header_names
from supervisor.core.model.progress_timeout import PROGRESS_HEADER
from supervisor.core.runtime.log import get_logger
from supervisor.service.worker.state.run import Run
from supervisor.service.worker.state.worker_jobs import WorkerJobs

_MOST_ROWS: Final = 5000
_ROWS_PER_ITEM: Final = 64  # enough for so many interleaved tenants that have no fair keys
_MANY_IN_A_ROW: Final = 20  # the last batch of each tenant is small, so a few mean nothing
_PAUSE_FACTOR: Final = 10

log = get_logger("worker")


class BatchFiller:
    """Fills the batches in the backlog of *jobs*. If the worker *keeps_order*, a batch passes no other kind."""

    def __init__(
        self, jobs: WorkerJobs, handlers: Mapping[str, Handler[...]], link: Link, schema: str, *, keeps_order: bool
    ) -> None:
        self._jobs = jobs
        self._handlers = handlers
        self._link = link
        self._schema = schema
        self._keeps_order = keeps_order
        self._small_in_a_row = Counter[str]()
        self._in_vain_in_a_row = Counter[str]()
        self._paused_until: dict[str, float] = {}
        self._reported: set[str] = set()

    def requests(self, claimed: Sequence[ClaimedJob], room: int) -> list[list[BatchRequest]]:
        """For each lane, what the batches of the newly *claimed* jobs lack. That is at most *room* jobs in all."""
        positions = {job.id: position for position, job in enumerate(claimed)}
        free_slots, now = self._jobs.slots - self._jobs.slots_used, time.monotonic()
        by_lane: defaultdict[Lane, list[BatchRequest]] = defaultdict(list)
        for number, runs in enumerate(self._waiting_calls()):
            last = max([run.job for run in runs], key=lambda job: positions.get(job.id, -1))
            handler = self._handlers.get(last.kind)
            if handler is None or last.id not in positions or now < self._paused_until.get(last.kind, 0.0):
                continue
            if number >= max(1, free_slots) and last.kind in self._jobs.small_batch_kinds:
                continue  # many such jobs are prefetched, and a long search would cause a long pause
            size = handler.batch or 1
            if (wanted := min(size - len(runs), room)) > 0:
                room -= wanted
                names = batch_header_names(last.headers, handler.batch_by, has_hook=bool(hooks().enqueues))
                most_rows = min(_MOST_ROWS, _ROWS_PER_ITEM * size) if runs[0].batch_key(handler) else _MOST_ROWS
                by_lane[Lane(last.queue, last.priority)].append(
                    BatchRequest(last, wanted, [*names, PROGRESS_HEADER], most_rows, has_slot=number < free_slots)
                )
        return list(by_lane.values())

    def _waiting_calls(self) -> list[list[Run]]:
        """The backlog, divided into the calls that it would make, in the order of their starts."""
        calls: list[list[Run]] = []
        latest: dict[tuple[str, float | None, str], list[Run]] = {}
        for run in self._jobs.backlog:
            if run.job.timeout_s == 0:  # it has expired
                continue
            if (handler := self._handlers.get(run.job.kind)) is None:
                calls.append([run])
                continue
            key = run.job.kind, run.job.timeout_s, run.batch_key(handler)
            if key not in latest or len(latest[key]) == handler.batch:
                latest[key] = []
                calls.append(latest[key])
            latest[key].append(run)
        return calls

    async def claim(self, session: int, batches: Sequence[BatchRequest], foreign: Collection[str]) -> WorkAnswer:
        """Claim jobs for the *batches* of one lane. Raises like `Link.call`."""
        running, sent_at = self._jobs.by_queue()[batches[0].last.queue], time.monotonic()
        answer, lacking = await self._link.call(
            lambda conn: worker_sql.fill_batches(
                conn, self._schema, session=session, batches=batches, in_order=self._keeps_order, foreign=foreign,
                running=running,
            )
        )  # fmt: skip
        for batch in batches:
            still_lacking = lacking.get(batch.last.id, 0)
            self._pause_if_in_vain(batch, still_lacking, sent_at)
            self._warn_if_small(batch, still_lacking)
        return answer

    def _pause_if_in_vain(self, batch: BatchRequest, lacking: int, sent_at: float) -> None:
        kind = batch.last.kind
        self._in_vain_in_a_row[kind] = self._in_vain_in_a_row[kind] + 1 if lacking == batch.wanted else 0
        if self._in_vain_in_a_row[kind] >= _MANY_IN_A_ROW:
            self._jobs.small_batch_kinds.add(kind)
            self._paused_until[kind] = sent_at + _PAUSE_FACTOR * (time.monotonic() - sent_at)
        else:
            self._jobs.small_batch_kinds.discard(kind)
            self._paused_until.pop(kind, None)

    def _warn_if_small(self, batch: BatchRequest, lacking: int) -> None:
        kind = batch.last.kind
        size = self._handlers[kind].batch or 1
        self._small_in_a_row[kind] = self._small_in_a_row[kind] + 1 if 2 * lacking >= size else 0
        if self._small_in_a_row[kind] >= _MANY_IN_A_ROW and kind not in self._reported:
            self._reported.add(kind)
            log.warning(
                "batch.limited",
                kind=kind,
                batch=size,
                headers=[name for name in batch.headers if name != PROGRESS_HEADER],
                reason="its batches stay small, because few of the next due jobs agree in these headers and in their "
                "timeout. Jobs that wait for a limit or an ordering key cannot join a batch",
                remedy="raise such a limit, if the jobs have one. Otherwise name only the headers that must be equal "
                "in batch_by, and give each tenant a fair_key, by which its jobs are found",
            )

"""Publishes a worker's state: on its scoreboard for the parent, and in its gauges for Prometheus."""

import errno
from collections.abc import Callable, Mapping, Sequence

from supervisor.core.db.connections.handler_pools import HandlerPools
from supervisor.core.db.connections.link import Link
from supervisor.core.metrics import metrics
from supervisor.core.runtime.platform.this_process import resident_bytes
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.worker.claiming.claim_loop import ClaimLoop
from supervisor.service.worker.lifecycle.bottleneck import BottleneckWatch
from supervisor.service.worker.pacing.pacer import Pacer
from supervisor.service.worker.state.worker_jobs import WorkerJobs


class WorkerStatusPublisher:
    """The published state of one worker. *replace_worker* is called with the reason if the process is unusable."""

    def __init__(
        self,
        board: Scoreboard,
        jobs: WorkerJobs,
        pacer: Pacer,
        claim_loop: ClaimLoop,
        pools: HandlerPools,
        links: Sequence[Link],
        replace_worker: Callable[[str], None],
    ) -> None:
        self._board = board
        self._jobs = jobs
        self._claim_loop = claim_loop
        self._pools = pools
        self._bottlenecks = BottleneckWatch(jobs, pacer, pools)
        self._links = links
        self._replace_worker = replace_worker
        self._published_gauges: object = (0, 0, pools.stats())  # an extra worker may never need any
        self.has_slots = True
        """False in an extra worker, whose jobs count against the slots of regular workers."""

    def tick(self) -> None:
        """Write a heartbeat and the progress to the scoreboard, and update the gauges."""
        self._board.tick()
        self._board.bottleneck = self._bottlenecks.tick()
        self._board.is_computing = bool(self._jobs.running) and self._bottlenecks.is_interpreter_busy()
        self._board.pool_fault = self._pools.fault
        self.publish_counts_and_rss()
        pool_stats = self._pools.stats()
        self._board.set_header(connections=pool_stats["open"] + sum([link.open for link in self._links]))
        slots = (self._jobs.slots, self._jobs.slots_used) if self.has_slots else (0, 0)
        if (gauges := (*slots, pool_stats)) != self._published_gauges:
            _set_gauges(*gauges)
            self._published_gauges = gauges

    def publish_counts_and_rss(self) -> None:
        """Write the number of running and ended jobs and the memory to the scoreboard."""
        self._board.set_header(running=len(self._jobs.running), ended=self._claim_loop.jobs_done)
        self._board.has_repeatable_run = any(not run.at_most_once for run in self._jobs.running.values())
        try:
            self._board.set_header(rss=resident_bytes())
        except OSError as error:
            if error.errno == errno.EMFILE:
                self._replace_worker("no file descriptors are left: handlers leak them")


def _set_gauges(slots: int, slots_busy: int, connections: Mapping[str, int]) -> None:
    gauges = metrics()
    gauges.slots.set(slots)
    gauges.slots_busy.set(slots_busy)
    for state, count in connections.items():
        gauges.pool_connections.labels(state).set(count)

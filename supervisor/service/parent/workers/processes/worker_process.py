"""The parent's view of one worker process.

State changes follow the table in worker_states.py. Messages arrive over the worker's channel, the scoreboard shows its
jobs, and the process handle reports its exit.
"""

import signal
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from supervisor.core.metrics import OTHER_LABEL
from supervisor.core.runtime.clock import to_ns
from supervisor.core.runtime.log import get_logger
from supervisor.service.parent.workers.processes.spawning import SpawnedProcess
from supervisor.service.parent.workers.processes.worker_states import NEXT, ProcessEvent, ProcessState
from supervisor.service.parent.workers.watchdogs.memory_meter import MemoryMeter
from supervisor.service.wire.channel import Channel
from supervisor.service.wire.hand_over_messages import HandOverMessage
from supervisor.service.wire.messages import (
    BootFailed,
    Drain,
    Fence,
    Lingering,
    Message,
    Starting,
    Stop,
    ToWorker,
    Wake,
)
from supervisor.service.wire.scoreboard import ScoreboardEntry, ScoreboardSnapshot
from supervisor.service.wire.worker_config import WorkerConfig

_MAX_BLOCKED_S: Final = 30.0

log = get_logger("fleet")


async def _do_nothing(entries: Iterable[ScoreboardEntry]) -> None:
    pass


class WorkerProcess:
    """A worker: its process, channel, scoreboard and state.

    Args:
        on_message: Called with each message of the worker.
        on_exit: Called once it is gone, with the exit code; None means unknown.
        on_overdue: Called with the kind of each run that has ignored its timeout, before the kill.
    """

    def __init__(
        self,
        config: WorkerConfig,
        spawned: SpawnedProcess,
        *,
        on_message: Callable[[WorkerProcess, Message], None],
        on_exit: Callable[[WorkerProcess, int | None], None],
        on_overdue: Callable[[WorkerProcess, str], None],
    ) -> None:
        self.number = config.number
        self.identity = config.identity
        self.role = config.role
        self.pid = spawned.pid
        self.state = ProcessState.STARTING
        self.started_at = time.monotonic()
        self.stop_reason: str | None = None
        """Why the parent drained or killed it, or None if it has not."""
        self.session = 0
        """Its session when it became ready. A different session now means that a database reply was lost."""
        self.initial_rss = 0
        """Its resident memory when it became ready, in bytes."""
        self.queues: tuple[str, ...] = ()
        """The queues that its scoreboard refers to by number, from 1."""
        self.celery_tasks: frozenset[str] = frozenset()
        self.async_kinds: frozenset[str] = frozenset()
        """The kinds with async handlers, cut as on its scoreboard."""
        self.initial_run_count = 0.0
        """How many runs its metrics files had when it was forked."""
        self.earlier_children: set[int] | None = None
        """The children of the parent before this worker was forked, if they are known."""
        self.hungry = False
        """Whether it has room for jobs and is waiting to be woken."""
        self.woken_at = 0.0
        """When it was last woken, or 0 if it has answered since."""
        self.has_closed_session = False
        """Whether it has said that it closed its session."""
        self.retiring = False
        """Whether it has said that it starts no more jobs."""
        self.memory = MemoryMeter(self.pid)
        self.leftover_threads: tuple[str, ...] = ()
        """The threads of isolated runs that were still alive when it had drained."""
        self.lingering: dict[int, Lingering] = {}
        """For each entry of its scoreboard, the latest run that had to wait for its threads."""
        self.memory_limit_error = ""
        """By how much it has exceeded `max_memory_mb`, as a clause, if it was killed for that."""
        self._on_overdue = on_overdue
        self.blocked_since: float | None = None
        self.is_frozen = False
        """Whether a timeout has passed while it was blocked, and several jobs may be the cause."""
        self.last_slot_wait_ns = 0
        """When jobs last waited while all its slots were taken, in monotonic nanoseconds."""
        self.starved_since_ns = 0
        """When it last started a job, if it was reported as starved after that; else 0."""
        self.boot_failure: BootFailed | None = None
        self.has_unfit_settings = False
        """Whether it exits before its start hooks, because the application needs other settings."""
        self.start_hook: Starting | None = None
        """The start hook that it calls now; None before the first one. After the last one, its `hook` is None."""
        self.eager_hooks_s: dict[str, float] = {}
        """How long each start hook has taken, except the lazy ones."""
        self.hook_started_at = 0.0
        self.spawned = spawned
        self.board = spawned.board
        self.record_last_stacks: Callable[[Iterable[ScoreboardEntry]], Awaitable[None]] = _do_nothing
        """Fills `last_stacks` for these runs, before a kill. The worker may have ended when it returns."""
        self.last_stacks: dict[tuple[int, int], str] = {}
        """The stack traces of the runs that caused its kill, by job and token."""
        self.gil_holders: set[tuple[int, int]] = set()
        """Those of these runs whose stack traces prove that they held the GIL."""
        self._overdue_runs: set[tuple[int, int]] = set()  # the runs for which it is to be killed
        self.channel = Channel(spawned.sock, on_message=lambda message: on_message(self, message))
        spawned.watch(lambda code: on_exit(self, code))

    def apply_event(self, event: ProcessEvent) -> None:
        """Apply the state transition for *event*."""
        self.state = NEXT[self.state, event]

    def note_start_hook(self, hook: Starting) -> None:
        """Note that it has finished the previous start hook, and calls *hook*."""
        if (previous := self.start_hook) is not None and previous.hook is not None and not previous.lazy:
            self.eager_hooks_s[previous.hook] = time.monotonic() - self.hook_started_at
        self.start_hook, self.hook_started_at = hook, time.monotonic()

    @property
    def in_lazy_hook(self) -> bool:
        """Whether its start has reached a lazy hook, and got no further."""
        return not self.session and self.start_hook is not None and self.start_hook.lazy

    @property
    def rss_growth_mb(self) -> float:
        """By how much its resident memory has grown since it became ready, as it last reported."""
        return (self.board.read_header().rss - self.initial_rss) / 2**20

    @property
    def alive(self) -> bool:
        """Whether the process exists, as far as is known."""
        return self.state is not ProcessState.EXITED

    @property
    def load(self) -> int:
        """How many jobs it was running at the last tick of its event loop."""
        return self.board.running

    @property
    def busy(self) -> bool:
        """Whether it runs jobs now."""
        return bool(self.board.read_summary().started)

    @property
    def must_be_fenced(self) -> bool:
        """Whether it has a run that could overlap with another run of the job once its lease has expired.

        Only the last tick shows a run that waits for its threads to end.
        """
        return self.board.has_repeatable_run or any(not entry.at_most_once for entry in self.board.started())

    @property
    def has_protected_run(self) -> bool:
        """Whether it has a protected run (service/worker/state/run.py). Only a shutdown then cuts its drain short."""
        return bool(self._protected_entries())

    def _protected_entries(self) -> list[ScoreboardEntry]:
        """The protected runs. If the event loop has long been blocked, waiting is unlikely to help most of them."""
        is_hopeless = self.blocked_since is not None and time.monotonic() - self.blocked_since > _MAX_BLOCKED_S
        return [entry for entry in self.board.started() if entry.at_most_once or (entry.protected and not is_hopeless)]

    @property
    def runs_at_most_once(self) -> bool:
        """Whether it runs a task that cannot run again."""
        return any(entry.at_most_once for entry in self.board.started())

    def unrepeatable_jobs(self) -> list[int]:
        """Return the ids of its running jobs that a shutdown waits for."""
        return [entry.job_id for entry in self.board.started() if entry.unrepeatable]

    def may_kill_for(self, entries: Iterable[ScoreboardEntry], reason: str) -> bool:
        """Whether the worker may be killed now because these runs do not stop.

        Not while it has other protected runs. In that case it is drained, and the caller asks again later.
        """
        for entry in entries:
            if (entry.job_id, entry.token) not in self._overdue_runs and reason == "deadline" and not self.is_frozen:
                self._on_overdue(self, entry.kind)
            self._overdue_runs.add((entry.job_id, entry.token))
        if all((entry.job_id, entry.token) in self._overdue_runs for entry in self._protected_entries()):
            return True
        if self.state is ProcessState.READY:
            log.warning(
                "worker.kill_deferred",
                slot=self.number,
                pid=self.pid,
                job_ids=sorted(job_id for job_id, _ in self._overdue_runs)[:20],
                reason="these jobs do not stop, but the worker also runs Celery tasks or unrepeatable jobs",
                did="stopped it from claiming jobs; it is killed when those have finished",
            )
            self.drain(time.monotonic(), reason)
        return False

    def blame_for_freeze(self, entries: Iterable[ScoreboardEntry]) -> None:
        """Note that the cause of its freeze is known, so that the kill counts as an ordinary timeout of these runs."""
        self.is_frozen = False
        for entry in entries:
            self._on_overdue(self, entry.kind)

    def queue_label(self, number: int) -> str:
        """Return the metric label of the queue with this number on its scoreboard."""
        return self.queues[number - 1] if 0 < number <= len(self.queues) else OTHER_LABEL

    def wake(self, message: Wake) -> None:
        """Tell it to claim jobs."""
        self.channel.send(message)

    def send(self, message: ToWorker | HandOverMessage) -> None:
        """Send a message that needs no answer."""
        self.channel.send(message)

    def snapshot(self) -> ScoreboardSnapshot:
        """Read its scoreboard."""
        return self.board.read()

    def is_still_running(self, entry: ScoreboardEntry) -> bool:
        """Return whether the run of *entry*, which was read earlier, is still in progress."""
        started = self.board.started() if self.alive else ()
        return any((running.job_id, running.token) == (entry.job_id, entry.token) for running in started)

    def sessions(self) -> list[int]:
        """Return the sessions that hold its leases. If there are two, it is changing from the first to the second."""
        board = self.board.read_header()
        return [session for session in (board.session, board.next_session) if session]

    def renewed(self, until: float) -> None:
        """Note on its scoreboard that its leases are valid until *until* (monotonic seconds)."""
        self.board.set_lease_until(to_ns(until))

    def drain(self, deadline: float, reason: str) -> None:
        """Ask it to stop claiming and to exit by *deadline*. A later call can move the deadline earlier."""
        if self.state is ProcessState.STARTING:
            self.spawned.signal(signal.SIGTERM)  # it reads no messages while it imports handlers
        self.apply_event(ProcessEvent.DRAIN)
        self.stop_reason = self.stop_reason or reason
        self.channel.send(Drain(deadline, reason))

    def stop_now(self, reason: str) -> None:
        """Ask it to interrupt its jobs and exit."""
        self.apply_event(ProcessEvent.DRAIN)
        self.stop_reason = self.stop_reason or reason
        self.channel.send(Stop(now=True, fenced=reason == "fence"))

    def fence(self) -> None:
        """Ask it to interrupt the jobs that others may take when its lease has expired."""
        if self.runs_at_most_once:
            self.channel.send(Fence())
        else:
            self.stop_now("fence")

    def kill(self, reason: str) -> None:
        """Kill it, whatever it is doing."""
        self.apply_event(ProcessEvent.KILL)
        self.stop_reason = self.stop_reason or reason
        self.spawned.signal(signal.SIGKILL)

    def abort(self, reason: str) -> None:
        """Send SIGABRT, so that its interpreter dumps the stacks of all threads. If it survives, use `kill`."""
        self.apply_event(ProcessEvent.KILL)
        self.stop_reason = self.stop_reason or reason
        self.spawned.signal(signal.SIGABRT)

    def note_exit(self) -> None:
        """Note that it has exited. Its scoreboard stays readable until `close`."""
        self.channel.finish()
        self.apply_event(ProcessEvent.GONE)
        self.hungry = False

    def close(self) -> None:
        """Close its channel and all its descriptors."""
        self.channel.close()
        self.spawned.close()

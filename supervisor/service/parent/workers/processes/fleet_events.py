"""What the fleet reports to the other components of the parent. The fleet itself knows none of them."""

from supervisor.core.runtime.callbacks import Callbacks
from supervisor.errors import HandlersFailed, SettingsInvalid
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.wire.hand_over_messages import ForwardQuery, HandOverMessage
from supervisor.service.wire.messages import Hungry, Isolated, Ready


class FleetEvents:
    """The callbacks of a `Fleet`."""

    def __init__(self) -> None:
        self.on_started: Callbacks[[WorkerProcess]] = Callbacks()
        """Called with a worker whose process has just started."""
        self.on_ready: Callbacks[[WorkerProcess, Ready]] = Callbacks()
        """Called with a regular worker that became ready, and its message about its handlers."""
        self.on_resumed: Callbacks[[WorkerProcess]] = Callbacks()
        """Called with a regular worker that claims again after it began to retire. It may have missed messages."""
        self.on_extra_ready: Callbacks[[WorkerProcess]] = Callbacks()
        """Called with an extra worker that became ready."""
        self.on_extra_failed: Callbacks[[str, bool]] = Callbacks()
        """Called with why a worker could not start next to the others, and whether the application was the cause."""
        self.on_lazy_hook_failed: Callbacks[[WorkerProcess, str, bool]] = Callbacks()
        """Called with an extra worker that has ended in a lazy start hook, why, and whether the hook has timed out."""
        self.on_hand_over: Callbacks[[WorkerProcess, HandOverMessage]] = Callbacks()
        """Called with a worker and its message about a call that runs in an extra worker."""
        self.on_forward: Callbacks[[WorkerProcess, ForwardQuery]] = Callbacks()
        """Called with an isolated worker and a statement that it wants sent."""
        self.on_culprit: Callbacks[[WorkerProcess, str, str, list[int]]] = Callbacks()
        """Called with a worker, the kind (as on its scoreboard) that has cost it its life, timeout or crash, and the
        jobs whose success would acquit that kind."""
        self.on_possible_culprits: Callbacks[[WorkerProcess, frozenset[str]]] = Callbacks()
        """Called with a worker, and the kinds of jobs that died in its crash and may or may not have caused it."""
        self.on_hungry: Callbacks[[WorkerProcess, Hungry]] = Callbacks()
        """Called with a worker that has room for more jobs and found none."""
        self.on_full_claim: Callbacks[[WorkerProcess]] = Callbacks()
        """Called with a worker that claimed all it could take."""
        self.on_isolated: Callbacks[[WorkerProcess, Isolated]] = Callbacks()
        """Called with a worker and its answer to Isolate."""
        self.on_gone: Callbacks[[WorkerProcess]] = Callbacks()
        """Called with a worker whose process has ended."""
        self.on_due: Callbacks[[float]] = Callbacks()
        """Called with the seconds until a job of a dead worker is due again."""
        self.on_suspects: Callbacks[[float]] = Callbacks()
        """Called with the seconds until a suspect is due."""
        self.on_recovered: Callbacks[[]] = Callbacks()
        """Called when a dead worker's jobs have been recovered, and its session is closed. A claim that was in flight
        when it died has leased jobs that are on no scoreboard, and only a sweep finds them."""
        self.on_fatal: Callbacks[[HandlersFailed]] = Callbacks()
        """Called when the handlers cannot be imported, so that no worker can run."""
        self.on_refused: Callbacks[[SettingsInvalid]] = Callbacks()
        """Called when the application cannot run with the supervisor's settings."""
        self.on_resized: Callbacks[[]] = Callbacks()
        """Called when the application has chosen the number of workers, before any of them is ready."""
        self.on_give_up: Callbacks[[str]] = Callbacks()
        """Called with the reason if no worker has ever become ready and the fleet gives up."""
        self.on_spawner_lost: Callbacks[[str]] = Callbacks()
        """Called with the reason if no further worker can ever start."""
        self.on_companion_wanted: Callbacks[[]] = Callbacks()
        """Called by each new worker whose handlers need a companion process."""

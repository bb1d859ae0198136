"""What the claim loop, the claimer and the executor of a worker share."""

from collections.abc import Mapping
from typing import NamedTuple

from supervisor.db.connections.link import Link
from supervisor.model.handler import Handler
from supervisor.settings import Settings
from supervisor.wire.scoreboard import Scoreboard
from supervisor.wire.worker_config import Role
from supervisor.worker.results.run_metrics import RunMetrics
from supervisor.worker.state.session import Session


class WorkerCommon(NamedTuple):
    """These stay the same for a worker's life. *link* is its connection for claims and results."""

    settings: Settings
    handlers: Mapping[str, Handler[...]]
    board: Scoreboard
    counts: RunMetrics
    link: Link
    session: Session
    role: Role = Role.REGULAR

"""What the claim loop, the claimer and the executor of a worker share."""

from collections.abc import Mapping
from typing import NamedTuple

from supervisor.core.db.connections.link import Link
from supervisor.core.model.handler import Handler
from supervisor.core.settings import Settings
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.wire.worker_config import Role
from supervisor.service.worker.results.run_metrics import RunMetrics
from supervisor.service.worker.state.session import Session


class WorkerCommon(NamedTuple):
    """These stay the same for a worker's life. *link* is its connection for claims and results."""

    settings: Settings
    handlers: Mapping[str, Handler[...]]
    board: Scoreboard
    counts: RunMetrics
    link: Link
    session: Session
    role: Role = Role.REGULAR

"""Connects the optional features to a worker. No other module of the worker imports supervisor/features/.

Each method and function here is one point in a worker's life, and lists the features that act at that point.

Always true: nothing here runs for each job. Where a feature has to see each job, the executor has an inline `if`.

Elsewhere: the same for the parent (parent/features.py); workflows (workflow_engine.py).
"""

from __future__ import annotations

import socket
from collections.abc import Mapping
from typing import TYPE_CHECKING

from supervisor.db.connections.link import Link
from supervisor.features.needs.call_sites import StepCalls
from supervisor.features.needs.worker import KnownNeeds, as_outage
from supervisor.features.stacks.collect import last_stack
from supervisor.features.stacks.worker import answer_requests
from supervisor.model.outcome import Outcome
from supervisor.wire.messages import Message, NeedStates
from supervisor.wire.worker_config import WorkerConfig

if TYPE_CHECKING:
    from supervisor.worker.run import Run, RunKey

__all__ = ["KnownNeeds", "StepCalls", "WorkerFeatures", "last_stack", "reclassify"]


class WorkerFeatures:
    """The features of one worker.

    Args:
        link: The worker's connection for claims and results.
    """

    def __init__(self, config: WorkerConfig, link: Link) -> None:
        self.needs = KnownNeeds(link, config.settings.schema_)

    def start(self, stack_socket: socket.socket, running: Mapping[RunKey, Run]) -> None:
        """Called after the application's start hooks, before the first claim."""
        answer_requests(stack_socket, running)

    def on_message(self, message: Message) -> None:
        """Called with each message of the parent that the core does not handle."""
        if isinstance(message, NeedStates):
            self.needs.learn(message.known)

    def tick(self, running: Mapping[RunKey, Run]) -> None:
        """Called four times a second."""
        self.needs.tick(running.values())


def reclassify(run: Run, outcome: Outcome, error: BaseException) -> Outcome:
    """Called when a handler has raised *error*. Returns *outcome*, or the outcome that a feature puts in its place."""
    return as_outage(run, outcome, error)

"""What the capability needs from `run_agent` and from `steps_of`, which record an agent's calls in different ways."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractContextManager
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Final, Generic, NamedTuple, TypeAlias, TypeVar, cast

from pydantic import JsonValue
from pydantic_ai import RunContext
from pydantic_ai.durable_exec import DurableOperationId

from supervisor.durable.calls.steps import WorkerSteps
from supervisor.model.job import Job
from supervisor.model.steps import StepName

Body: TypeAlias = Callable[[], Awaitable[object]]
Ask: TypeAlias = Callable[[str], Awaitable[JsonValue]]


class Operation(NamedTuple):
    """A call that Pydantic AI wants recorded, with the name that it proposes. *body* returns plain JSON."""

    id: DurableOperationId
    name: str
    body: Body
    inputs: tuple[object, ...]
    ctx: RunContext[Any] | None


@dataclass(kw_only=True, eq=False)
class AgentRun(ABC):
    """One run of an agent.

    Attributes:
        id: The same in all replays, even if the handler has given the run an id of its own.
        answer: The step of the model's latest answer.
        streamed: By the number of the agent's round, the steps of the model's answers that readers still have.
        requests_sent: How many of its requests to the model were really sent, and not replayed.
    """

    agent: str
    id: str
    answer: StepName | None = None
    requests_sent: int = 0
    streamed: dict[int, list[StepName]] = field(default_factory=dict)

    @abstractmethod
    def in_progress(self, ctx: RunContext[Any]) -> AbstractContextManager[None]:
        """Return a block around the whole run."""

    @abstractmethod
    async def record(self, operation: Operation) -> tuple[StepName, Any]:
        """Run *operation* as a step, or return its recorded result."""

    @abstractmethod
    async def wait(self, name: str, ask: Ask, timeout: timedelta | None) -> Any:
        """Call *ask* with a token in a step. If it returns None, wait for the signal that the token names."""

    @abstractmethod
    async def sleep(self, seconds: float) -> None:
        """Pause the agent."""


R = TypeVar("R", bound=AgentRun)


@dataclass
class Recorder(ABC, Generic[R]):
    """The job that runs agents, and the runs that have their first step, by the ids that Pydantic AI has."""

    job: Job
    stream: str | None
    runs: dict[str | None, R] = field(default_factory=dict, init=False)

    @property
    def steps(self) -> WorkerSteps:
        """The engine's side of the job."""
        return cast("WorkerSteps", self.job._steps())

    @abstractmethod
    async def begin(self, agent: str, inputs: Mapping[str, Any], *, for_parent: bool) -> R:
        """Take the first step of a run. With *for_parent*, the caller may be a task of Pydantic AI."""

    @abstractmethod
    def without_run(self, agent: str) -> R:
        """Return a stand-in for an operation without a context, before its run has begun or after it has ended."""

    async def run_of(self, agent: str, ctx: RunContext[Any]) -> R:
        """Return the run of *ctx*. If the handler has chosen its id, this may have to begin it."""
        if (run := self.runs.get(ctx.run_id)) is None:
            inputs = {"prompt": ctx.prompt, "messages": ctx.messages, "deps": ctx.deps}
            run = self.runs[ctx.run_id] = await self.begin(agent, inputs, for_parent=True)
        return run


recorder: Final[ContextVar[Recorder[Any] | None]] = ContextVar("recorder", default=None)
agent_run: Final[ContextVar[AgentRun]] = ContextVar("agent_run")

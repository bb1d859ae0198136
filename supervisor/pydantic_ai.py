"""Agents of Pydantic AI whose work survives deploys and crashes: each call of the model and of a tool is a step.

    agent = Agent("openai:gpt-5", name="support", capabilities=[JobDurability()])

    @handler("support.answer", result_for=86_400)
    async def answer(job: Job, question: str) -> str:
        with steps_of(job):
            return (await agent.run(question)).output

Always true: what a step has returned is stored before the agent goes on. So a later run of the job repeats one call at
most, the one that was under way. Outside of `steps_of` the agent runs as if it had no JobDurability.

Tools run one after the other, so that each run comes to the same steps in the same order. An agent that a tool runs is
part of the step of that tool.

Elsewhere: steps (worker/durable/); the page for users (docs/agents.md). Needs the extra `pydantic-ai`.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, ClassVar, Final

from pydantic import JsonValue, ValidationError
from pydantic_ai.durable_exec import (
    JSON_CODEC,
    BaseDurabilityCapability,
    DurabilityEngineSpec,
    DurableOperationId,
    ExternalEventError,
    ExternalEventWaiter,
    JournalCallableOperationBackend,
    RoleBasedOperationConfig,
    conversation_id_from_run_id,
    durable_unit_scope,
)
from pydantic_ai.tools import AgentDepsT

from supervisor.errors import InvalidStep, SignalTimeout
from supervisor.model.job import Job
from supervisor.model.steps import Waiting, current_step

__all__ = ["JobDurability", "steps_of"]

_IN_PLACE_S: Final = 30.0
"""A job stays in its worker for waits up to this length.

By default, Pydantic AI waits no longer than this before it repeats a failed call. A new run of the job would start at
the first try again.
"""


@dataclass(slots=True)
class _Running:
    """The job whose handler runs agents, and how often each agent has run in it."""

    job: Job
    runs: Counter[str] = field(default_factory=Counter)

    async def step(self, name: str, body: Callable[[], Awaitable[object]]) -> Any:
        """Run *body* as a step. Its value is plain JSON."""

        async def call():  # type: ignore[no-untyped-def]  # an annotation would say how to read the value
            return await body()

        return await self.job.step(name, call)


_running: Final[ContextVar[_Running | None]] = ContextVar("running", default=None)


def _current() -> _Running:
    """The job of the running agent. Pydantic AI asks for steps and waits only where `in_durable_context` is true."""
    running = _running.get()
    assert running is not None
    return running


@contextmanager
def steps_of(job: Job) -> Iterator[None]:
    """Make the calls of agents in this block steps of *job*. The agents need the capability JobDurability.

    Raises:
        RuntimeError: The handler is not `async def`.
    """
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        raise RuntimeError(f"steps_of needs an `async def` handler, and that of {job.kind} is a plain one") from None
    token = _running.set(_Running(job))
    try:
        yield
    finally:
        _running.reset(token)


class _Codec:
    """Values as JSON. One that cannot be read ends the job: the model must not take it for its own mistake."""

    def dump(self, tp: Any, value: Any) -> Any:
        return JSON_CODEC.dump(tp, value)

    def load(self, tp: Any, payload: Any) -> Any:
        try:
            return JSON_CODEC.load(tp, payload)
        except ValidationError as error:
            raise _invalid(error) from error


def _invalid(error: Exception) -> InvalidStep:
    return InvalidStep(_current().job.kind, "of an agent", f"its value cannot be stored, or no longer be read: {error}")


class _Steps(JournalCallableOperationBackend[None]):
    """Runs each operation of an agent as a step of the job."""

    async def execute(
        self,
        *,
        operation_id: DurableOperationId,
        name: str,
        body: Callable[[], Awaitable[object]],
        cache_key: tuple[object, ...],
        config: None,
    ) -> object:
        return await _current().step(name, body)


@dataclass(frozen=True, slots=True)
class _Signals(ExternalEventWaiter):
    """Waits for answers from outside, such as approvals: the token is the name of the signal that brings one."""

    agent: str

    async def wait(
        self, name: str, *, ask: Callable[[str], Awaitable[JsonValue]], timeout: timedelta | None
    ) -> JsonValue:
        running = _current()
        step = f"{self.agent}__wait.{name}"
        token = f"{name}:{running.job.step_key(step)}"

        async def ask_once() -> JsonValue:
            with durable_unit_scope():
                return await ask(token)

        answer: JsonValue = await running.step(step, ask_once)
        if answer is None:
            try:
                answer = await running.job.wait_for(token, timeout)
            except SignalTimeout as error:
                raise ExternalEventError(str(error)) from error
        return answer


@dataclass(init=False)
class JobDurability(BaseDurabilityCapability[AgentDepsT]):
    """Gives an agent steps. The agent needs a name, and keeps it: the name is part of the names of its steps."""

    engine_spec: ClassVar[DurabilityEngineSpec] = DurabilityEngineSpec(
        engine_name="pg-supervisor",
        durable_unit_noun="step",
        durable_container_noun="job",
        codec=_Codec(),
        serialization_failure=_invalid,
        # The first step that needs an MCP server connects to it, so a run that only reads its steps does not.
        toolset_lifecycles={"function": "enter-always", "mcp": "enter-in-durable-unit", "dynamic": "enter-never"},
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
        sequential_tools_in_durable_context=True,
        steps_identified_by_start_order=True,
        control_flow_error_types=(Waiting,),
    )

    @property
    def in_durable_context(self) -> bool:
        """Whether the calls of the agent are steps. In a step they are part of it."""
        return _running.get() is not None and current_step() is None

    async def durable_sleep(self, seconds: float) -> None:
        """Wait, for example between two polls for the model's answer. A long wait occupies no worker."""
        if seconds <= _IN_PLACE_S:
            await asyncio.sleep(seconds)
        else:
            await _current().job.sleep(f"{self.name}__sleep", seconds)

    def external_event_waiter(self) -> ExternalEventWaiter:
        """What waits for approvals and other answers from outside."""
        return _Signals(self.name)

    def get_default_run_id(self) -> str | None:
        """An id that is the same in each run of the job."""
        if not self.in_durable_context:
            return None
        running = _current()
        running.runs[self.name] += 1
        return f"{running.job.id}:{self.name}:{running.runs[self.name]}"

    def get_default_conversation_id(self, run_id: str) -> str | None:
        """An id that is the same in each run of the job."""
        return conversation_id_from_run_id(run_id) if self.in_durable_context else None

    def get_durable_operation_backend(self) -> _Steps:
        """What runs the operations of the agent."""
        nothing = RoleBasedOperationConfig[None](model=None, event=None, capability=None, tool=None)
        return _Steps(agent_name=self.name, default_model_id=self.default_model_id, config=nothing)

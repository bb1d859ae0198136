"""Run Pydantic AI agents as workflows that survive crashes and deploys. Each model call and tool call is a step.

    agent = Agent("openai:gpt-5", name="support", capabilities=[JobDurability()])

    @handler("support.answer", replay="inferred", result_for=86_400)
    async def answer(job: Job, question: str) -> str:
        with steps_of(job):
            return (await agent.run(question)).output

Always true: what a step has returned is stored before the agent goes on. So a later run of the job repeats one call at
most, the one that was under way. Outside of `steps_of` the agent runs as if it had no JobDurability.

Each run of an agent begins with a step that stores its id. Its other steps have that id among their arguments, so runs
side by side never get each other's steps. Within one run, tools run one after the other. An agent that a tool runs is
part of the step of that tool.

Elsewhere: steps (durable/, above all series.py); the page for users (docs/streams.md#ai-agents). Needs the extra
`pydantic-ai`.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field, fields
from datetime import timedelta
from typing import Any, ClassVar, Final

from pydantic import JsonValue, ValidationError
from pydantic_ai import AgentRunResult, RunContext
from pydantic_ai.agent import EventStreamHandler
from pydantic_ai.durable_exec import (
    JSON_CODEC,
    BaseDurabilityCapability,
    DurabilityEngineSpec,
    DurableOperationId,
    ExternalEventError,
    ExternalEventWaiter,
    JournalCallableOperationBackend,
    ModelRequestId,
    RoleBasedOperationConfig,
    conversation_id_from_run_id,
    durable_unit_scope,
)
from pydantic_ai.exceptions import (
    FallbackExceptionGroup,
    ModelAPIError,
    ModelHTTPError,
    UnexpectedModelBehavior,
    UsageLimitExceeded,
)
from pydantic_ai.messages import (
    AgentStreamEvent,
    ModelMessage,
    ModelResponseRejectedEvent,
    PartDeltaEvent,
    PartStartEvent,
    TextPart,
    TextPartDelta,
    UserPromptPart,
)
from pydantic_ai.tools import AgentDepsT

from supervisor.errors import InvalidStep, SignalTimeout
from supervisor.model.job import Job
from supervisor.model.steps import FROM_TEXT, ROUND_HEADER, Series, StepName, Waiting, current_step
from supervisor.model.streams import MAX_CHUNK_BYTES, StreamWriter
from supervisor.runtime.suggestions import preview_retry

__all__ = ["JobDurability", "steps_of"]

_IN_PLACE_S: Final = 30.0
"""A job stays in its worker for waits up to this length: a new run would read all its steps again."""
_QUOTED_CHARS: Final = 300
_CHUNK_CHARS: Final = MAX_CHUNK_BYTES // 8
"""A character takes up to six bytes in JSON."""
_FROM_ANSWERS: Final = (UnexpectedModelBehavior, UsageLimitExceeded, FallbackExceptionGroup)
"""What Pydantic AI raises when it gives up on the answers of a model."""
_PRIVATE_SPEC: Final[dict[str, Any]] = {
    one.name: True for one in fields(DurabilityEngineSpec) if one.name == "_suspends_by_ending_run"
}
"""Tasks do not outlive a wait. Pydantic AI has only a private field for that, which a later version may drop."""


@dataclass(slots=True)
class _AgentRun:
    """One run of an agent.

    Attributes:
        id: The same in all runs of the job, even if the handler has given the agent's run an id of its own.
        answer: The step of the model's latest answer.
        called: Whether its latest step has called its function, and not only given what was stored.
        streamed: By the number of the agent's round, the steps of the model's answers that readers still have.
    """

    series: Series
    id: str
    answer: StepName | None = None
    called: bool = False
    streamed: dict[int, list[tuple[str, int]]] = field(default_factory=dict)

    async def step(
        self, name: str, body: Callable[[], Awaitable[object]], *where: object, only_asks: bool = False
    ) -> tuple[StepName, Any]:
        """Run *body* as a step, whose value is plain JSON. *where* tells it from the other steps of this run."""

        def note() -> None:
            self.called = True

        # It holds only functions, which are no part of a step's digest. An annotation would say how to read the value.
        async def call(*_):  # type: ignore[no-untyped-def]
            note()
            return await body()

        self.called = False
        return await self.series.step(name, call, (self.id, *where), only_asks=only_asks)


@dataclass(slots=True)
class _Running:
    """The job whose handler runs agents, and the runs that have their first step, by the ids that Pydantic AI has."""

    job: Job
    stream: str | None
    runs: dict[str | None, _AgentRun] = field(default_factory=dict)

    def series(self, *, for_parent: bool) -> Series:
        """Begin a series of steps: for the present task, or for the one that has called Pydantic AI."""
        return self.job._steps().series(for_parent=for_parent)

    async def begin(self, agent: str, inputs: Mapping[str, Any], *, for_parent: bool) -> _AgentRun:
        """Take the first step of a run. The workers of a pool find their runs again by its arguments."""
        series = self.series(for_parent=for_parent)
        round_ = self.job.headers.get(ROUND_HEADER)
        job = f"{self.job.id}.{round_}" if round_ else self.job.id
        # What a function has bound may differ between runs of the job, as deps do that hold a client or a time.
        bound = (inputs["deps"], inputs.get("conversation_id"), inputs.get("metadata"))

        def number() -> int:
            return series.running.number

        async def new_id(_prompt: object, _history: object, _bound: object = bound) -> str:
            return f"{job}:{agent}:{number()}"

        _, run_id = await series.step(f"{agent}__run", new_id, (inputs["prompt"], _said(inputs["messages"])))
        return _AgentRun(series, run_id)

    async def run_of(self, agent: str, ctx: RunContext[Any]) -> _AgentRun:
        """The run that *ctx* is of. If the handler has chosen its id, this may have to begin it."""
        if (run := self.runs.get(ctx.run_id)) is None:
            inputs = {"prompt": ctx.prompt, "messages": ctx.messages, "deps": ctx.deps}
            run = self.runs[ctx.run_id] = await self.begin(agent, inputs, for_parent=True)
        return run


def _said(messages: Sequence[ModelMessage]) -> list[object]:
    """What the user and the model have said. The rest of a message has times that differ between runs of the job."""
    return [part.content for one in messages for part in one.parts if isinstance(part, UserPromptPart | TextPart)]


_running: Final[ContextVar[_Running | None]] = ContextVar("running", default=None)
_agent_run: Final[ContextVar[_AgentRun]] = ContextVar("agent_run")


def _current() -> _Running:
    """The job of the running agent. Pydantic AI asks for steps and waits only where `in_durable_context` is true."""
    running = _running.get()
    assert running is not None
    return running


@contextmanager
def steps_of(job: Job, *, stream: str | None = None) -> Iterator[None]:
    """Record the model calls and tool calls of agents in this block as steps of `job`.

    Each agent needs the `JobDurability` capability. You can call it with `run`, `run_stream`, `run_stream_events` or
    `iter`. After a crash, the agent resumes at the first call that was not recorded.

        with steps_of(job):
            result = await agent.run(question)

    **Replay.** The agent's run id, conversation id and approval tokens stay the same in every replay. The start of an
    agent run is itself a step, named `shop__run` for an agent named `shop`. Within one agent run, tools are called
    sequentially.

    **Timeouts.** To limit an agent run, wrap it in `asyncio.timeout`. The `timeout=` argument of `agent.run` restarts
    on every replay.

    **Concurrent runs.** Concurrent runs of one agent are matched to their recorded steps by prompt, message history and
    `deps`. Other arguments, such as `instructions=`, are not compared. If the runs have different prompts, `deps` may
    change between replays.

    **Errors.** If `RetryOnModelErrors`, `ModelFallback` or a hook catches an error, a replay follows the same path
    without calling the model. If every retry of a model call fails, the job's next attempt starts again from the first
    of them, or from after the last pause that was longer than 30 seconds. If a tool's result is larger than 16 MiB or
    is not JSON-serializable, the job becomes dead and the tool is not called again.

    Args:
        stream: The name of a job stream that receives the model's text as it is generated. Tool arguments, structured
            output and thinking are not streamed. If a fallback rejects a response, its text is retracted from the
            stream. Give concurrent agent runs separate streams.

    Raises:
        RuntimeError: The handler is not an `async def` function.
    """
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        raise RuntimeError(
            f"steps_of needs an `async def` handler, but the handler of {job.kind} is synchronous"
        ) from None
    token = _running.set(_Running(job, stream))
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
    return InvalidStep(_current().job.kind, "of an agent", f"its result cannot be stored or read back: {error}")


def _with_fields(error: ModelAPIError) -> ModelAPIError:
    """An error like one of which release 0.2.0 has stored only class and message. Retries and fallbacks read more."""
    kind, message = error.__class__, str(error)
    said = re.match(r"status_code: (\d+), model_name: (.*?), body: ", message)
    plain = ModelHTTPError(int(said[1]), said[2]) if said else ModelAPIError("", message)
    made = kind.__new__(kind, message)
    vars(made).update(vars(plain), message=message)
    return made


class _Steps(JournalCallableOperationBackend[None]):
    """Runs each operation of an agent as a step of the job."""

    def __init__(self, agent: str, default_model_id: str | None) -> None:
        nothing = RoleBasedOperationConfig[None](model=None, event=None, capability=None, tool=None)
        super().__init__(agent_name=agent, default_model_id=default_model_id, config=nothing)
        self._agent = agent

    async def execute(
        self,
        *,
        operation_id: DurableOperationId,
        name: str,
        body: Callable[[], Awaitable[object]],
        cache_key: tuple[object, ...],
        config: None,
    ) -> object:
        ctx = next((one for one in cache_key if isinstance(one, RunContext)), None)
        run = _agent_run.get(None) if ctx is None else await _current().run_of(self._agent, ctx)
        if run is None:  # an operation without a context, before its run has begun or after it has ended
            run = _AgentRun(_current().series(for_parent=True), "")
        where = () if ctx is None else (ctx.run_step, ctx.tool_call_id)
        asks_model = isinstance(operation_id, ModelRequestId)
        try:
            step, value = await run.step(name, body, *where, only_asks=asks_model)
        except ModelAPIError as error:
            if FROM_TEXT in vars(type(error)):
                raise _with_fields(error) from error
            raise
        if asks_model:
            run.answer = step
            if ctx is not None:
                run.streamed.setdefault(ctx.run_step, []).append((name, step.number))
        return value


@dataclass(frozen=True, slots=True)
class _Signals(ExternalEventWaiter):
    """Waits for answers from outside, such as approvals: the token is the name of the signal that brings one."""

    agent: str

    async def wait(
        self, name: str, *, ask: Callable[[str], Awaitable[JsonValue]], timeout: timedelta | None
    ) -> JsonValue:
        run = _agent_run.get()

        async def ask_once() -> JsonValue:
            with durable_unit_scope():
                return await ask(f"{name}:{run.series.running.key}")

        answer: JsonValue
        step, answer = await run.step(f"{self.agent}__wait.{name}", ask_once)
        if answer is None:
            try:
                answer = await run.series.wait_for(f"{name}:{step.key}", timeout)
            except SignalTimeout as error:
                raise ExternalEventError(str(error)) from error
        return answer


async def _written(events: AsyncIterable[AgentStreamEvent], out: StreamWriter) -> AsyncIterator[AgentStreamEvent]:
    """Pass *events* on, and write their text to *out*."""
    async for event in events:
        text = ""
        if isinstance(event, PartStartEvent) and isinstance(event.part, TextPart):
            text = event.part.content
        elif isinstance(event, PartDeltaEvent) and isinstance(event.delta, TextPartDelta):
            text = event.delta.content_delta
        for start in range(0, len(text), _CHUNK_CHARS):
            out.write(text[start : start + _CHUNK_CHARS])
        yield event


def _advice(job: Job, error: Exception, answer: StepName) -> str:
    """What a person can do after *error*."""
    what = f"{type(error).__name__}: {str(error).partition(chr(10))[0][:_QUOTED_CHARS].rstrip('.')}"
    return (
        f"{what}. A retry would replay the model's recorded responses and fail again. Asking the model again repeats "
        "that step and all later ones, so it may call its tools again. Preview that with: "
        f"{preview_retry(job.id, answer.label)}"
    )


@dataclass(init=False)
class JobDurability(BaseDurabilityCapability[AgentDepsT]):
    """A Pydantic AI capability that records an agent's calls as steps when it runs inside `steps_of`.

    The agent must have a name. Do not change the name while jobs are in progress, because step names are derived from
    it.
    """

    engine_spec: ClassVar[DurabilityEngineSpec] = DurabilityEngineSpec(
        engine_name="pg-supervisor",
        durable_unit_noun="step",
        durable_container_noun="job",
        codec=_Codec(),
        serialization_failure=_invalid,
        # The first step that needs an MCP server connects to it, so a run that only reads its steps does not.
        toolset_lifecycles={"function": "enter-always", "mcp": "enter-in-durable-unit", "dynamic": "enter-never"},
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
        # The steps of one run are numbered in one branch, as are those that release 0.2.0 has stored.
        sequential_tools_in_durable_context=True,
        steps_identified_by_start_order=True,
        control_flow_error_types=(Waiting,),
        nondeterminism_error_types=(InvalidStep,),
        **_PRIVATE_SPEC,
    )

    @property
    def in_durable_context(self) -> bool:
        """Whether the calls of the agent are steps. In a step they are part of it."""
        return _running.get() is not None and current_step() is None

    async def wrap_run(
        self, ctx: RunContext[AgentDepsT], *, handler: Callable[[], Awaitable[AgentRunResult[Any]]]
    ) -> AgentRunResult[Any]:
        """Run the agent. If it gives up on the stored answers of its model, no retry of the job can help."""
        if not self.in_durable_context:
            return await super().wrap_run(ctx, handler=handler)
        running = _current()
        run = await running.run_of(self.name, ctx)
        outer = _agent_run.set(run)
        try:
            return await super().wrap_run(ctx, handler=handler)
        except _FROM_ANSWERS as error:
            if run.answer is not None:
                run.series.no_retry_after(error, _advice(running.job, error, run.answer))
            raise
        finally:
            _agent_run.reset(outer)
            running.runs.pop(ctx.run_id, None)

    @property
    def has_wrap_run_event_stream(self) -> bool:
        """Whether the model is asked for a stream, also by `agent.run`."""
        return super().has_wrap_run_event_stream or (self.in_durable_context and _current().stream is not None)

    async def wrap_run_event_stream(
        self, ctx: RunContext[AgentDepsT], *, stream: AsyncIterable[AgentStreamEvent]
    ) -> AsyncIterable[AgentStreamEvent]:
        """Take back the text of an answer that is rejected, by a validator or for a fallback: another one follows."""
        streams = self.in_durable_context and _current().stream is not None
        events: Any = super().wrap_run_event_stream(ctx, stream=stream)
        async with aclosing(events):
            async for event in events:
                if streams and isinstance(event, ModelResponseRejectedEvent):
                    run = await _current().run_of(self.name, ctx)
                    if answers := run.streamed.get(event.run_step):
                        await run.series.take_back(*answers.pop(0))
                yield event

    def _model_stream_event_handler(self) -> EventStreamHandler[AgentDepsT] | None:
        """What gets the events of a model while it answers, in its step. The public hook would add a step per event."""
        own, running = super()._model_stream_event_handler(), _running.get()
        if running is None or (name := running.stream) is None:
            return own

        async def write(ctx: RunContext[AgentDepsT], events: AsyncIterable[AgentStreamEvent]) -> None:
            written = _written(events, running.job.stream(name))
            if own is not None:
                await own(ctx, written)
            async for _ in written:
                pass

        return write

    async def durable_sleep(self, seconds: float) -> None:
        """Wait, for example between two polls for the model's answer. A long wait occupies no worker."""
        run = _agent_run.get()
        if seconds > _IN_PLACE_S:
            await run.series.sleep(f"{self.name}__sleep", seconds)
        elif run.called or not run.series.catches_up:  # else an earlier run has waited here
            await asyncio.sleep(seconds)

    def external_event_waiter(self) -> ExternalEventWaiter:
        """What waits for approvals and other answers from outside."""
        return _Signals(self.name)

    async def _get_default_run_id_for_inputs(self, get_inputs: Callable[[], Mapping[str, Any]]) -> str | None:
        """An id that is the same in each run of the job. The public hook can neither take a step nor see the prompt."""
        if not self.in_durable_context:
            return None
        run = await _current().begin(self.name, get_inputs(), for_parent=False)
        _current().runs[run.id] = run
        return run.id

    def get_default_conversation_id(self, run_id: str) -> str | None:
        """An id that is the same in each run of the job."""
        return conversation_id_from_run_id(run_id) if self.in_durable_context else None

    def get_durable_operation_backend(self) -> _Steps:
        """What runs the operations of the agent."""
        return _Steps(self.name, self.default_model_id)

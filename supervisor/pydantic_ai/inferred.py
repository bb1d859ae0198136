"""Records an agent's calls in a handler with inferred replay: `steps_of`.

Each run of an agent begins with a step that stores its id. Its other steps have that id among their arguments, so runs
side by side never get each other's steps. Within one run, tools run one after the other.

Always true: a call gets only its own recorded result, and a run that has left out a finished tool call stops.

Elsewhere: the steps of a library (durable/inferred/series.py).
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final

from pydantic import JsonValue
from pydantic_ai import Agent, RunContext
from pydantic_ai.durable_exec import (
    ModelRequestId,
    ToolsetCallToolId,
    replay_scope,
)
from pydantic_ai.exceptions import (
    ModelAPIError,
    ModelHTTPError,
)
from pydantic_ai.messages import (
    ModelMessage,
    TextPart,
    UserPromptPart,
)

from supervisor.model.job import Job
from supervisor.model.steps import FROM_TEXT, ROUND_HEADER, Series, StepName
from supervisor.pydantic_ai.recording import AgentRun, Ask, Operation, Recorder, recorder

_IN_PLACE_S: Final = 30.0
"""A job stays in its worker for waits up to this length: a new run would read all its steps again."""
_CALL_NOT_REPLAYED: Final = (
    "this tool call has finished, but the replay left it out, so the model would not learn of its result. Restore the "
    "agent's tools, model and `stream=` for jobs that are in progress, and retry the job"
)


@dataclass(eq=False)
class _AgentRun(AgentRun):
    """One run of an agent.

    Attributes:
        called: Whether its latest step has called its function, and not only given what was stored.
    """

    series: Series
    called: bool = False

    def in_progress(self, ctx: RunContext[Any]) -> AbstractContextManager[None]:
        # The steps of one run are numbered in one branch, as are those that release 0.2.0 has stored.
        return Agent.parallel_tool_call_execution_mode("sequential")

    async def record(self, operation: Operation) -> tuple[StepName, Any]:
        ctx = operation.ctx
        asks_model = isinstance(operation.id, ModelRequestId)
        position = () if ctx is None else (ctx.run_step, ctx.tool_call_id)
        exact = asks_model or isinstance(operation.id, ToolsetCallToolId)
        try:
            return await self.step(operation.name, operation.body, *position, only_asks=asks_model, exact=exact)
        except ModelAPIError as error:
            # FROM_TEXT marks an error that was rebuilt from its stored text alone.
            if FROM_TEXT in vars(type(error)):
                raise _with_fields(error) from error
            raise

    async def wait(self, name: str, ask: Ask, timeout: timedelta | None) -> Any:
        async def ask_once() -> JsonValue:
            return await ask(f"{name}:{self.series.running.key}")

        step, answer = await self.step(f"{self.agent}__wait.{name}", ask_once)
        return await self.series.wait_for(f"{name}:{step.key}", timeout) if answer is None else answer

    async def sleep(self, seconds: float) -> None:
        if seconds > _IN_PLACE_S:
            await self.series.sleep(f"{self.agent}__sleep", seconds)
        elif self.called or not self.series.catches_up:  # else an earlier run has waited here
            await asyncio.sleep(seconds)

    def _check_tool_calls(self) -> None:
        self.series.refuse_left_out(
            lambda name: name.startswith(f"{self.agent}__") and ".call_tool" in name, _CALL_NOT_REPLAYED
        )

    async def step(
        self,
        name: str,
        body: Callable[[], Awaitable[object]],
        *position: object,
        only_asks: bool = False,
        exact: bool = False,
    ) -> tuple[StepName, Any]:
        """Run *body* as a step, whose value is plain JSON. *position* tells it from the other steps of this run."""

        def note() -> None:
            self._check_tool_calls()
            self.called = True

        # It holds only functions, which are no part of a step's digest. An annotation would say how to read the value.
        async def call(*_):  # type: ignore[no-untyped-def]
            note()
            return await body()

        self.called = False
        recorded = await self.series.step(name, call, (self.id, *position), only_asks=only_asks, exact=exact)
        self._check_tool_calls()
        return recorded


class _InferredRecorder(Recorder[_AgentRun]):
    """One `steps_of` block."""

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

        _, run_id = await series.step(
            f"{agent}__run", new_id, (inputs["prompt"], _message_contents(inputs["messages"]))
        )
        return _AgentRun(series, agent=agent, id=run_id)

    def without_run(self, agent: str) -> _AgentRun:
        """Return a stand-in for an operation without a context."""
        return _AgentRun(self.series(for_parent=True), agent=agent, id="")


def _message_contents(messages: Sequence[ModelMessage]) -> list[object]:
    """What the user and the model have said. The rest of a message has times that differ between runs of the job."""
    return [
        part.content for message in messages for part in message.parts if isinstance(part, UserPromptPart | TextPart)
    ]


def _with_fields(error: ModelAPIError) -> ModelAPIError:
    """An error like one of which release 0.2.0 has stored only class and message. Retries and fallbacks read more."""
    error_class, message = error.__class__, str(error)
    match = re.match(r"status_code: (\d+), model_name: (.*?), body: ", message)
    template = ModelHTTPError(int(match[1]), match[2]) if match else ModelAPIError("", message)
    rebuilt = error_class.__new__(error_class, message)
    vars(rebuilt).update(vars(template), message=message)
    return rebuilt


@contextmanager
def steps_of(job: Job, *, stream: str | None = None) -> Iterator[None]:
    """Record the model calls and tool calls of agents in this block as steps of `job`.

    This is for handlers with inferred replay (docs/reference/legacy.md#agents-in-handlers). New code uses `run_agent`.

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
    token = recorder.set(_InferredRecorder(job, stream))
    try:
        with replay_scope():
            yield
    finally:
        recorder.reset(token)

"""An agent's messages and usage are the same after a replay, and a delegated agent is as safe as a direct one."""

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from pydantic_ai import Agent, InstrumentationSettings, ModelRetry, RunContext, Tool
from pydantic_ai.messages import ModelResponse, ToolCallPart
from pydantic_ai.models.function import FunctionModel
from structlog.testing import capture_logs

from supervisor import result_of, signal
from supervisor.pydantic_ai import internals, run_agent
from supervisor.testing import drain
from tests.db.shared import db, shared_dbs, shares_db
from tests.workflows.agent_desk import Desk
from tests.workflows.agent_stage import as_workflow, asking, conn, events, plain

__all__ = ["conn", "db", "shared_dbs"]
pytestmark = shares_db


def start(conn, agent, **options):
    """Run the agent in a workflow that saves its messages and waits. Return a function that resumes it."""

    async def work(job):
        result = await run_agent(job, agent.run("Help", deps=job), **options)
        await job.step("save", len, result.all_messages_json())
        await job.wait_for(f"go:{job.id}")

    def resume():
        signal(conn, f"go:{job_id}")
        return drain(conn)[-1]

    job_id = as_workflow(work).enqueue(conn).id
    assert events(drain(conn)) == ["waiting"]
    return resume


@pytest.mark.parametrize("stream", [None, "main"])
def test_a_replay_has_the_same_messages_and_reports_no_tokens(conn, stream):
    desk, spans, provider = Desk(), InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(spans))
    Agent.instrument_all(InstrumentationSettings(tracer_provider=provider))
    try:
        resume = start(conn, desk.agent(system_prompt="Be kind"), stream=stream)
        desk.approve(conn)
        assert events([*drain(conn), resume()]) == ["waiting", "done"]
    finally:
        Agent.instrument_all(False)
    calls = [span for span in spans.get_finished_spans() if span.attributes.get("gen_ai.operation.name") == "chat"]
    assert len(calls) == len(desk.plan) + 1


@pytest.mark.parametrize(("verdicts", "retries"), [([True, False], 1), ([True, False], 0), ([False, True, True], 1)])
def test_the_error_names_a_validator_that_changes_its_verdict(conn, verdicts, retries):
    agent, left = plain(output_type=int, retries=retries), iter(verdicts)

    @agent.output_validator
    def is_free(slot: int) -> int:
        if not next(left):
            raise ModelRetry("taken")
        return slot

    ran = start(conn, agent)()
    assert ran.status == "dead"
    assert "validator" in ran.error.partition("\n")[0]


def test_a_tool_call_that_a_replay_omits_from_the_last_round_is_noticed(conn):
    offered = True

    def model(messages, info):
        return ModelResponse([ToolCallPart("refund", {}, "a"), ToolCallPart("final_result", {"response": 1}, "b")])

    async def if_offered(ctx, tool):
        return tool if offered else None

    tool = Tool(lambda: "paid", name="refund", prepare=if_offered)
    resume = start(conn, plain(FunctionModel(model), output_type=int, tools=[tool], end_strategy="exhaustive"))
    offered = False
    assert "the replay left it out" in resume().error


def test_a_large_float_is_a_valid_result(conn):
    job = asking(plain(tools=[Tool(lambda: 2.0**64, name="power")])).enqueue(conn)
    assert events(drain(conn)) == ["done"]
    assert "1.8446744073709552e" in result_of(conn, job.id)


def delegating(inner, **options):
    outer = plain()

    @outer.tool(**options)
    async def delegate(ctx: RunContext) -> str:
        return (await inner.run("Refund", deps=ctx.deps)).output

    return asking(outer)


def test_a_delegated_agent_has_its_own_keys_and_approvals(conn):
    desk = Desk()
    delegating(desk.agent(), durable=False).enqueue(conn)
    drain(conn)
    desk.approve(conn)
    assert (events(drain(conn)), desk.calls) == (["done"], desk.each_once)
    assert len(set.union(*desk.keys.values())) == 4


@pytest.mark.parametrize("has_handler", [True, False])
def test_an_approval_inside_a_step_fails_at_once(conn, has_handler):
    inner = (
        Desk().agent("nested")
        if has_handler
        else Agent("test", tools=[Tool(lambda: 1, name="pay", requires_approval=True)])
    )
    delegating(inner).enqueue(conn)
    with capture_logs() as logs:
        [ran] = drain(conn, ahead=60)
    assert (ran.status, "durable=False" in ran.error) == ("dead", True)
    assert [line["agent"] for line in logs if line["event"] == "agent.inside_step"] == ["nested"] * has_handler


@pytest.mark.parametrize(("owner", "name"), [needed[:2] for needed in internals.NEEDED])
def test_a_private_name_that_the_library_drops_is_reported(monkeypatch, owner, name):
    assert hasattr(owner, name)
    for holder in getattr(owner, "__mro__", [owner]):
        if name in vars(holder):
            monkeypatch.delattr(holder, name)
    with pytest.warns(RuntimeWarning, match=name):
        internals.warn_of_missing()

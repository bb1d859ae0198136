"""supervisor.pydantic_ai: agents of Pydantic AI run as steps. With them comes a suite for engines such as this one."""

from collections import Counter
from collections.abc import AsyncIterator, Callable
from datetime import timedelta
from typing import Any, ClassVar

import psycopg
import pytest
from pydantic_ai import Agent
from pydantic_ai.capabilities import RetryOnModelErrors
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun
from pydantic_ai.exceptions import ModelUnavailableError
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart
from pydantic_ai.models.function import AgentInfo, FunctionModel

from supervisor import AsyncJob, Snooze, delete_jobs, enqueue, handler, result_of, signal, workflow
from supervisor.pydantic_ai import JobDurability, run_agent
from supervisor.testing import drain
from tests.db.shared import own_db, shares_db
from tests.support.database import Database
from tests.support.service import Service

pytestmark = shares_db

ANSWER = "tools: [10.5, 'go on', '12 paid back']"
DID = ("thought 0", "weighed", "expert", "thought 1", "asked", "refunded", "thought 2")


@own_db
def test_an_agent_goes_on_where_its_process_died(db: Database, service: Callable[..., Service]) -> None:
    """It is killed in each of its calls. Its approval takes no worker, and comes as a signal."""
    quick = {"processes": 1, "retry_base_s": 0.01, "restart_backoff_s": 0}
    running = service(handlers="tests.testing.agent_handlers", **quick)
    conn = db.connect()
    for die in ("", *DID):
        job = enqueue(conn, "a.clerk", {"die": die})
        asked = "select substr(note, 7) from effects where job_id = %s and note like 'token %%'"
        db.wait_for(f"select count(*) from ({asked}) t", 1, params=[job.id])
        signal(conn, db.value(asked, [job.id]), {"approvals": {"r": True}})
        assert result_of(conn, job.id, timeout=30) == ANSWER
        seen = Counter(row[0] for row in db.rows("select note from effects where job_id = %s", [job.id]))
        assert {note: seen[note] for note in DID} == {note: 2 if note == die else 1 for note in DID}, die
    assert not running.events("handlers.not_shared"), "an import that workers cannot share makes their start slow"


def test_an_agent_in_a_sync_handler_is_refused_with_the_remedy(db: Database) -> None:
    import tests.testing.agent_handlers  # noqa: F401

    with db.connect(autocommit=False) as conn:
        enqueue(conn, "a.plain")
        [ran] = drain(conn)
    assert "it needs an async workflow" in (ran.error or "")


@pytest.mark.parametrize(("delay_s", "events"), [(0, ["done"]), (100, ["waiting", "done"])])
def test_a_long_wait_takes_no_worker(db: Database, delay_s: int, events: list[str]) -> None:
    """The model is overloaded at first."""
    calls = 0

    def answer(_: list[ModelMessage], __: AgentInfo) -> ModelResponse:
        nonlocal calls
        calls += 1
        if calls == 1:
            raise ModelUnavailableError("parrot", "busy")
        return ModelResponse(parts=[TextPart("here")])

    patient = RetryOnModelErrors[None](initial_delay=delay_s, max_delay=delay_s)
    agent = Agent(FunctionModel(answer), name="patient", capabilities=[patient, JobDurability()])

    answers = []

    @handler("p.patient")
    async def run(job: AsyncJob) -> None:
        answers.append((await run_agent(job, agent.run("Are you there?"))).output)

    with db.connect(autocommit=False) as conn:
        run.enqueue(conn)
        assert [ran.event for ran in [*drain(conn), *drain(conn, ahead=timedelta(days=1))]] == events
    assert (answers, calls) == (["here"], 2)


async def test_outside_of_a_job_an_agent_runs_as_always() -> None:
    agent = Agent(
        FunctionModel(lambda *_: ModelResponse(parts=[TextPart("here")])), capabilities=[JobDurability()], name="a"
    )
    assert (await agent.run("Are you there?")).output == "here"


class Engine:
    """Runs an agent in a job whose handler then asks for another run, so that its steps stay."""

    name = "pg-supervisor"

    def __init__(self, conn: psycopg.AsyncConnection[Any]) -> None:
        self._conn = conn
        self._agent: Agent[None, str] | None = None
        self._prompt = ""
        self._output: str | BaseException | None = None

        @workflow("c.agent")
        async def run(job: AsyncJob) -> None:
            assert self._agent is not None
            try:
                self._output = (await run_agent(job, self._agent.run(self._prompt))).output
            except Exception as error:
                self._output = error
            raise Snooze(after=1)

        self._handler = run

    def durability(self) -> JobDurability[None]:
        return JobDurability()

    async def run(self, agent: Agent[None, str], prompt: str) -> EngineRun:
        self._agent, self._prompt = agent, prompt
        await delete_jobs(self._conn, kind=self._handler.kind)  # the job of an earlier run has only snoozed
        job = await self._handler.enqueue(self._conn)
        return await self._ended(job.id)

    async def recover(self, run: EngineRun, *, after: int | None = None) -> EngineRun:
        if after is not None:
            await self._conn.execute(
                "delete from supervisor.step where job_id = %s and place > (select coalesce(max(place), 0) from ("
                "select place from supervisor.step where job_id = %s and state = 'done' and kind <> 'branch' "
                "order by place limit %s) kept)",
                [run.id, run.id, after],
            )
        return await self._ended(int(run.id))

    async def _ended(self, job_id: int) -> EngineRun:
        self._output = None
        while self._output is None:
            assert await drain(self._conn, ahead=timedelta(days=1), limit=1)
        cursor = await self._conn.execute(
            "select name, state from supervisor.step where job_id = %s and kind <> 'branch' order by place", [job_id]
        )
        steps = await cursor.fetchall()
        done, failed = [
            [name.partition(".")[2] for name, state in steps if state == wanted] for wanted in ("done", "failed")
        ]
        return EngineRun(str(job_id), self._output, done, failed=failed)


class TestAgents(DurableEngineSuite):
    """Pydantic AI's own checks. Without `expected_units` they would pass for agents that store no step at all."""

    cases: ClassVar = {
        name: calls for name, calls in DurableEngineSuite.cases.items() if name != "MCP"
    }  # it needs a server

    @pytest.fixture
    def anyio_backend(self) -> str:
        return "asyncio"

    @pytest.fixture
    async def engine(self, db: Database) -> AsyncIterator[Engine]:
        async with await db.aconnect(autocommit=False) as conn:
            yield Engine(conn)
            await conn.rollback()

    def expected_units(self, name: str) -> list[str]:
        if name in self.cases:
            return ["run", "tool.echo"]
        return ["run", "tool.work"] + ["capability__in_unit.act"] * name.endswith("_in_unit")

    def model_request_unit(self, name: str) -> str:
        return "model"

"""Agents of Pydantic AI follow the law: side by side, after errors, and with any value. The jobs run in a drain.

Elsewhere: deploys and misuse (test_run_agent.py); one agent on a worker that dies (testing/test_pydantic_ai.py).
"""

# ruff: noqa: F811 - the fixture

import asyncio
import re
import threading
import time
from collections import Counter
from datetime import timedelta
from uuid import uuid4

import pytest
from pydantic_ai import Agent, BinaryContent, ModelRetry, RunContext
from pydantic_ai.capabilities import Hooks, RetryOnModelErrors
from pydantic_ai.exceptions import ModelHTTPError, UnexpectedModelBehavior
from pydantic_ai.messages import ModelResponse, ToolCallPart, ToolReturnPart
from pydantic_ai.models.function import FunctionModel

from supervisor import Job, result_of, retry_jobs, signal
from supervisor.pydantic_ai import JobDurability, run_agent
from supervisor.testing import drain, survives
from supervisor.workflows.branches.rest import Rest
from tests.db.shared import db, shared_dbs, shares_db
from tests.workflows import agent_shop as shops
from tests.workflows.agent_shop import Shop, answer_for, calls_for, parts
from tests.workflows.agent_stage import (
    APPROVED,
    CUSTOMERS,
    Models,
    as_workflow,
    conn,  # noqa: F401
    runs,
    says,
    stubborn,
    to_the_end,
)

__all__ = ["db", "shared_dbs"]
pytestmark = shares_db

WAYS = [
    shops.by_run, shops.by_deps, shops.with_own_id, shops.by_stream, shops.by_events, shops.by_iter, shops.with_handler,
]  # fmt: skip


@pytest.fixture(autouse=True)
def no_branch_is_taken_for_busy(monkeypatch):
    """A job that waits leaves its worker because all its branches rest, and none is reported as busy."""
    busy = []
    monkeypatch.setattr(Rest, "_warn", lambda _, where: busy.append(where))
    yield
    assert busy == []


def serving(shop, together, way, agents=("clerk",), customers=CUSTOMERS):
    made = [shop.agent(name) for name in agents]

    async def work(job):
        async def serve(who):
            await asyncio.sleep(shop.jitter())
            return await run_agent(job, way(made[customers.index(who) % len(made)], who))

        return await together(job, serve, customers)

    return as_workflow(work)


# ---- side by side


@pytest.mark.slow
@pytest.mark.parametrize(
    ("together", "way", "agents"),
    [
        *((together, way, ["clerk"]) for together in (shops.in_branches, shops.in_a_pool) for way in WAYS),
        (shops.in_turn, shops.by_run, ["clerk"]),
        (shops.in_branches, shops.by_stream, ["clerk", "boss", "aide"]),
        (shops.in_a_pool, shops.by_run, ["clerk", "boss", "aide"]),
    ],
)
def test_each_run_of_an_agent_keeps_its_steps_its_ids_and_its_token(conn, together, way, agents):
    """The job is cut by two approvals and by three errors."""
    shop = Shop(fails={("bob", "looked up"), ("dee", "thought 1"), ("cy!", "thought 2")})
    job = serving(shop, together, way, agents).enqueue(conn)
    answered = set()
    while (last := to_the_end(conn)[-1]).event == "waiting":
        who = max(shop.tokens.keys() - answered)
        answered.add(who)
        signal(conn, shop.tokens[who][0], APPROVED)
    assert last.event == "done", last.error
    assert result_of(conn, job.id) == [answer_for(who) for who in CUSTOMERS]
    assert shop.calls == calls_for(CUSTOMERS)
    assert len({token for [token] in shop.tokens.values()}) == 2
    ids = [one for [one] in shop.ids.values()]
    assert len({run for run, _ in ids}) == len({conversation for _, conversation in ids}) == len(CUSTOMERS)


@pytest.mark.slow
def test_a_plain_tool_whose_run_is_cancelled_while_it_works_is_not_called_again(conn):
    shop, began, cancelled = Shop(), threading.Event(), threading.Event()
    agent, did = shop.agent(), shop.did

    def slowly(*call):
        if call == ("bob", "looked up") and not began.is_set():
            began.set()
            assert cancelled.wait(30)
        did(*call)

    async def fail_once():
        if not cancelled.is_set():
            await asyncio.to_thread(began.wait, 30)
            asyncio.get_running_loop().call_later(0.1, cancelled.set)
            raise ConnectionError

    async def work(job):
        serving = job.spawn("serve", lambda: run_agent(job, agent.run("bob")))
        try:
            await job.step("other", fail_once)
        except ConnectionError:
            serving.cancel()
            await job.wait_all([serving], return_exceptions=True)
            raise
        await serving

    shop.did = slowly
    as_workflow(work).enqueue(conn)
    assert [ran.event for ran in to_the_end(conn)] == ["failed", "done"]
    assert shop.calls == calls_for(["bob"])


@pytest.mark.slow
def test_an_approval_lets_only_its_own_run_go_on(conn):
    shop = Shop()
    serving(shop, shops.in_branches, shops.by_run).enqueue(conn)
    assert [ran.event for ran in runs(conn)] == ["waiting"]
    assert shop.calls["bob", "thought 1"] == shop.calls["dee", "thought 1"] == 1, "the others have not waited"
    signal(conn, shop.tokens["cy!"][0], APPROVED)
    assert [ran.event for ran in runs(conn)] == ["waiting"]
    assert (shop.calls["ann!", "refunded"], shop.calls["cy!", "refunded"]) == (0, 1)


@pytest.mark.slow
def test_runs_side_by_side_survive_a_death_at_each_point(db):
    with db.connect(autocommit=False) as conn:
        assert survives(conn, serving(Shop(), shops.in_a_pool, shops.by_run, customers=["ann", "bob", "cy"]))


@pytest.mark.slow
def test_a_run_stores_branches_only_for_its_tool_calls(conn):
    job = serving(Shop(), shops.in_turn, shops.by_stream, customers=["bob", "ann!"]).enqueue(conn)
    runs(conn)
    rows = conn.execute("select kind, origin from supervisor.step where job_id = %s", [job.id]).fetchall()
    assert {kind for kind, _ in rows} == {"branch", "signal", "step"}
    assert ["/agent.call~" in origin for kind, origin in rows if kind == "branch"] == [True, True]


@pytest.mark.slow
def test_differences_between_replays_do_not_harm_sequential_agents(conn):
    shop = Shop()
    agent = shop.agent()

    async def work(job):
        first = await run_agent(job, agent.run(f"It is {time.time()}", deps="ann", run_id=str(uuid4())))
        second = await run_agent(job, agent.run(f"Now it is {time.time()}", deps="bob"))
        await job.sleep("rest", 60)
        return [first.output, second.output]

    job = as_workflow(work).enqueue(conn)
    assert [ran.event for ran in to_the_end(conn)] == ["waiting", "done"]
    assert (result_of(conn, job.id), shop.calls) == (["file of ann", "file of bob"], calls_for(["ann", "bob"]))


def test_runs_side_by_side_go_on_with_their_conversations(conn):
    agent = Agent(
        FunctionModel(lambda messages, _: says(f"{messages[0].parts[0].content} {len(messages)}")),
        name="talker",
        capabilities=[JobDurability()],
    )

    async def work(job):
        async def talk(who):
            first = await run_agent(job, agent.run(who))
            await job.sleep("think", 60)
            second = await run_agent(job, agent.run("Go on", message_history=first.all_messages()))
            await job.sleep("think", 60)
            return second.output

        return await shops.in_a_pool(job, talk, ["ann", "bob", "cy"])

    job = as_workflow(work).enqueue(conn)
    assert to_the_end(conn)[-1].event == "done"
    assert result_of(conn, job.id) == ["ann 3", "bob 3", "cy 3"]


@pytest.mark.slow
def test_a_timeout_ends_a_run_that_waits_for_its_approval(conn):
    shop = Shop()
    agent = shop.agent()

    async def work(job):
        async def serve(who):
            try:
                async with job.timeout(timedelta(days=7)):
                    return await run_agent(job, shops.by_run(agent, who))
            except TimeoutError:
                await job.sleep("apologize", 3600)
                return "too late"

        return await shops.in_branches(job, serve, ["ann!", "cy!"])

    job = as_workflow(work).enqueue(conn)
    drain(conn)
    signal(conn, shop.tokens["cy!"][0], APPROVED)
    drain(conn)
    assert [ran.event for ran in runs(conn, timedelta(days=7, minutes=5))] == ["waiting"]
    signal(conn, shop.tokens["ann!"][0], APPROVED)
    assert to_the_end(conn)[-1].event == "done"
    assert result_of(conn, job.id) == ["too late", answer_for("cy!")]
    assert shop.calls["ann!", "refunded"] == 0


@pytest.mark.slow
def test_a_call_that_a_timeout_has_cut_is_not_made_again(conn):
    calls = []

    async def hang(messages, info):
        calls.append("model")
        await asyncio.Event().wait()

    agent = Agent(FunctionModel(hang), name="slow", capabilities=[JobDurability()])

    async def work(job):
        with pytest.raises(TimeoutError):
            async with job.timeout(2):
                await run_agent(job, agent.run("Think"))
        await job.sleep("rest", 60)

    as_workflow(work).enqueue(conn)
    assert ([ran.event for ran in to_the_end(conn)], calls) == (["waiting", "done"], ["model"])


@pytest.mark.slow
def test_each_call_of_a_tool_has_a_key_that_a_retry_keeps(conn):
    keys = {"ann": [], "bob": []}

    def pay_twice(messages, info):
        paid = len(parts(messages, ToolReturnPart))
        return says("paid") if paid == 2 else ModelResponse(parts=[ToolCallPart("pay")])

    agent = Agent(FunctionModel(pay_twice), name="payer", deps_type=Job, capabilities=[JobDurability()])

    @agent.tool
    def pay(ctx: RunContext[Job]) -> None:
        keys[ctx.prompt].append(ctx.deps.step_key())
        if len(keys[ctx.prompt]) == 2:
            raise ConnectionError

    async def work(job):
        await shops.in_a_pool(job, lambda who: run_agent(job, agent.run(who, deps=job)), list(keys))

    as_workflow(work).enqueue(conn)
    assert to_the_end(conn)[-1].event == "done"
    assert all(second == again for _, second, again in keys.values())
    assert len({*keys["ann"], *keys["bob"]}) == 4


@pytest.mark.slow
def test_a_run_after_a_restart_has_another_id(conn):
    shop = Shop()
    agent = shop.agent()

    async def work(job):
        await run_agent(job, agent.run("bob"))
        if len(shop.ids["bob"]) == 1 and shop.calls["bob", "looked up"] == 1:
            job.restart()

    as_workflow(work).enqueue(conn)
    assert to_the_end(conn)[-1].event == "done"
    assert len(shop.ids["bob"]) == 2


@pytest.mark.slow
def test_pydantic_ai_knows_that_tasks_do_not_outlive_a_wait(conn):
    agent = Agent(FunctionModel(lambda _, info: says(info.instructions)), name="a", capabilities=[JobDurability()])
    agent.instructions(lambda ctx: str(ctx.durability.keeps_tasks_across_waits))
    job = as_workflow(lambda job: run_agent(job, shops.by_run(agent, "Do they?"))).enqueue(conn)
    runs(conn)
    assert result_of(conn, job.id) == "False"


# ---- wrong answers


@pytest.mark.slow
@pytest.mark.parametrize("together", [shops.in_turn, shops.in_branches])
def test_wrong_answers_end_the_job_at_once_and_the_command_that_it_names_cures_it(conn, together):
    calls = Counter()
    agent = stubborn(calls, wrong=2)
    job = as_workflow(lambda job: together(job, lambda who: run_agent(job, shops.by_run(agent, who)), ["ann"])).enqueue(
        conn
    )
    [ran] = to_the_end(conn)
    assert (ran.status, ran.reason) == ("dead", "cancel")
    assert "OutputRetriesExceeded" in ran.error
    [step] = re.findall(rf"supervisor jobs retry {job.id} --dry-run --from '(.*?)'", ran.error)
    retry_jobs(conn, job.id, from_step=step)
    assert [ran.event for ran in to_the_end(conn)] == ["done"]
    assert (result_of(conn, job.id), calls) == (["right"], {"paid": 1, "answered": 3})


@pytest.mark.slow
def test_a_handler_can_catch_wrong_answers_and_is_retried_for_its_own_error(conn):
    calls = Counter()
    agent = stubborn(calls, wrong=2)

    async def work(job):
        try:
            return await run_agent(job, shops.by_run(agent, "ann"))
        except UnexpectedModelBehavior:
            calls["caught"] += 1
            if calls["caught"] == 1:
                raise ConnectionError  # noqa: B904 - as a call that fails in this block
            return "gave up"

    job = as_workflow(work).enqueue(conn)
    assert [ran.event for ran in to_the_end(conn)] == ["failed", "done"]
    assert (result_of(conn, job.id), calls["answered"]) == ("gave up", 2)


@pytest.mark.slow
def test_an_answer_that_the_call_itself_refuses_is_asked_for_again(conn):
    calls = Counter()
    inner = stubborn(calls, wrong=2)

    def think(messages, info):
        returned = parts(messages, ToolReturnPart)
        return says(returned[0]) if returned else ModelResponse(parts=[ToolCallPart("consult")])

    agent = Agent(FunctionModel(think), name="outer", capabilities=[JobDurability()])

    @agent.tool_plain
    async def consult() -> str:
        return await shops.by_run(inner, "ann")

    job = as_workflow(lambda job: run_agent(job, shops.by_run(agent, "ann"))).enqueue(conn)
    assert [ran.event for ran in to_the_end(conn)] == ["failed", "done"]
    assert result_of(conn, job.id) == "right"


# ---- errors that Pydantic AI catches


def then_a_sleep(agent, way=shops.by_run, together=shops.in_turn):
    async def work(job):
        [answer] = await together(job, lambda who: run_agent(job, way(agent, who)), ["Who is there?"])
        await job.sleep("rest", 60)
        return answer

    return as_workflow(work)


@pytest.mark.slow
@pytest.mark.parametrize("way", [shops.by_run, shops.by_stream])
@pytest.mark.parametrize("how", ["fallback", "both", "model"])
def test_replays_take_the_fallback_again_and_call_nothing(conn, how, way):
    models = Models("first")
    job = then_a_sleep(models.agent(how), way).enqueue(conn)
    pauses = 2 * (how == "both")
    assert [ran.event for ran in drain(conn, ahead=10)] == ["waiting"] * (pauses + 1)
    models.down, models.calls = set(), []
    assert [ran.event for ran in to_the_end(conn)] == ["done"]
    assert (result_of(conn, job.id), models.calls) == ("spare", [])


@pytest.mark.slow
@pytest.mark.parametrize("together", [shops.in_turn, shops.in_branches])
@pytest.mark.parametrize("way", [shops.by_run, shops.by_stream])
@pytest.mark.parametrize("how", ["fallback", "model"])
def test_each_job_attempt_tries_all_models_while_they_are_down(conn, how, way, together):
    models = Models("first", "spare")
    job = then_a_sleep(models.agent(how), way, together).enqueue(conn)
    for attempt in (1, 2, 3):
        [ran] = runs(conn)
        assert (ran.event, ran.attempt, models.calls) == ("failed", attempt, ["first", "spare"]), ran.error
        models.calls.clear()
    models.down = {"spare"}
    assert [ran.event for ran in to_the_end(conn)] == ["waiting", "done"]
    assert (result_of(conn, job.id), models.calls) == ("first", ["first"])


@pytest.mark.slow
@pytest.mark.parametrize("together", [shops.in_turn, shops.in_branches])
@pytest.mark.parametrize("way", [shops.by_run, shops.by_stream])
@pytest.mark.parametrize(("how", "tries"), [("retry", ["first"] * 3), ("both", ["first"] * 3 + ["spare"] * 3)])
def test_a_later_job_attempt_repeats_only_the_request_after_the_last_pause(conn, how, tries, way, together):
    models = Models("first", "spare")
    job = then_a_sleep(models.agent(how), way, together).enqueue(conn)
    ran = []
    while not ran or ran[-1].event == "waiting":
        ran += runs(conn)
    assert (ran[-1].event, ran[-1].attempt, models.calls) == ("failed", 1, tries), ran[-1].error
    models.down, models.calls = set(), []
    assert [ran.event for ran in to_the_end(conn)] == ["waiting", "done"]
    assert (result_of(conn, job.id), models.calls) == (tries[-1], tries[-1:])


@pytest.mark.slow
def test_a_model_that_stays_down_through_long_waits_uses_up_the_attempts(conn):
    models = Models("first")
    patient = RetryOnModelErrors(retry_on=ModelHTTPError, initial_delay=100, max_delay=100)
    agent = Agent(models["first"], name="asker", capabilities=[patient, JobDurability()])
    as_workflow(lambda job: run_agent(job, shops.by_run(agent, "Hello")), max_attempts=3).enqueue(conn)
    ran = to_the_end(conn)
    assert [one.event for one in ran] == ["waiting", "waiting", "failed", "failed", "failed"]
    assert (ran[-1].reason, len(models.calls)) == ("attempts", 5)


@pytest.mark.slow
def test_a_long_wait_of_one_run_does_not_hold_up_another(conn):
    models, shop = Models("first"), Shop()
    patient = RetryOnModelErrors(retry_on=ModelHTTPError, initial_delay=100, max_delay=100)
    asker, clerk = Agent(models["first"], name="asker", capabilities=[patient, JobDurability()]), shop.agent()
    agents = {"Hi": asker, "bob": clerk}
    job = as_workflow(
        lambda job: shops.in_branches(job, lambda who: run_agent(job, shops.by_run(agents[who], who)), agents)
    ).enqueue(conn)
    assert ([ran.event for ran in drain(conn)], shop.calls) == (["waiting"], calls_for(["bob"]))
    models.down.clear()
    assert [ran.event for ran in to_the_end(conn)] == ["done"]
    assert (result_of(conn, job.id), shop.calls) == (["first", "file of bob"], calls_for(["bob"]))


@pytest.mark.slow
def test_a_replay_does_not_pause_again_between_stored_attempts(conn):
    models = Models("first")
    retry = RetryOnModelErrors(retry_on=ModelHTTPError, initial_delay=100, max_delay=100)
    then_a_sleep(Agent(models["first"], name="asker", capabilities=[retry, JobDurability()])).enqueue(conn)
    assert [ran.event for ran in drain(conn)] == ["waiting"]
    models.down.clear()
    assert ([ran.event for ran in to_the_end(conn)], models.calls) == (["waiting", "done"], ["first"] * 2)


@pytest.mark.slow
def test_a_handler_that_has_acted_on_the_error_of_a_model_is_not_retried(conn):
    models = Models("first")
    agent = models.agent("retry")

    async def work(job):
        try:
            await run_agent(job, agent.run("Hello"))
        except ModelHTTPError:
            await job.step("apologize", models.calls.append, "apology")
            raise

    as_workflow(work).enqueue(conn)
    assert [(ran.status, ran.reason) for ran in to_the_end(conn) if ran.event != "waiting"] == [("dead", "handled")]
    assert models.calls == ["first"] * 3 + ["apology"]


@pytest.mark.slow
def test_errors_of_tools_that_the_model_has_seen_are_seen_again(conn):
    calls = Counter()

    def think(messages, info):
        failed = [one for one in parts(messages, ToolReturnPart) if one.startswith("failed")]
        return says(failed[0]) if failed else ModelResponse(parts=[ToolCallPart("fetch")])

    async def forgive(ctx, *, call, tool_def, args, error):
        return f"failed: {error!r}"

    agent = Agent(FunctionModel(think), name="a", capabilities=[Hooks(tool_execute_error=forgive), JobDurability()])

    @agent.tool_plain
    def fetch() -> str:
        calls["fetched"] += 1
        raise ModelRetry("again") if calls["fetched"] == 1 else KeyError("page")

    job = then_a_sleep(agent).enqueue(conn)
    assert [ran.event for ran in to_the_end(conn)] == ["waiting", "done"]
    assert (result_of(conn, job.id), calls["fetched"]) == ("failed: KeyError('page')", 2)


# ---- values


def fetching(value, seen):
    def think(messages, info):
        if not (returned := parts(messages, ToolReturnPart)):
            return ModelResponse(parts=[ToolCallPart("fetch")])
        seen.append(returned[0])
        if len(seen) == 2:
            raise ConnectionError
        return says("seen")

    agent = Agent(FunctionModel(think), name="fetcher", capabilities=[JobDurability()])

    @agent.tool_plain
    def fetch():
        seen.append("fetched")
        return value

    return as_workflow(lambda job: run_agent(job, shops.by_run(agent, "Look")))


@pytest.mark.slow
@pytest.mark.parametrize(
    "value",
    ["a\x00b", {"\x00": ["\\u0000"]}, BinaryContent(bytes(range(256)) * 8192, media_type="image/png")],
    ids=["NUL", "NUL in a key", "an image of 2 MB"],
)
def test_the_model_gets_what_a_tool_has_returned_also_in_a_replay(conn, value):
    seen = []
    fetching(value, seen).enqueue(conn)
    assert [ran.event for ran in to_the_end(conn)] == ["failed", "done"]
    assert [getattr(one, "data", one) for one in seen] == ["fetched", *[getattr(value, "data", value)] * 2]


@pytest.mark.slow
def test_a_value_beyond_the_limit_stops_the_job_and_its_tool_does_not_run_again(conn):
    seen = []
    job = fetching("x" * 2**24, seen).enqueue(conn)
    [ran] = to_the_end(conn)
    assert "the limit is 16777216" in ran.error
    retry_jobs(conn, job.id)
    assert ([ran.status for ran in to_the_end(conn)], seen) == (["dead"], ["fetched"])

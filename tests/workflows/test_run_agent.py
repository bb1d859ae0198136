"""`run_agent`: Pydantic AI agents in a `@workflow`, through failures, deploys and misuse. The jobs run in a drain.

Elsewhere: real clients on workers that are killed (test_agent_servers.py).
"""

import asyncio
import itertools
import random
import re
import time
from collections import Counter
from datetime import timedelta

import pytest
from pydantic_ai import Agent, RunContext, UsageLimits
from pydantic_ai.capabilities import HandleDeferredToolCalls, Hooks, RetryOnModelErrors
from pydantic_ai.exceptions import ModelHTTPError, ModelRetry
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.models.test import TestModel as FakeModel
from pydantic_ai.toolsets import AbstractToolset, DynamicToolset, FunctionToolset

from supervisor import (
    AsyncJob,
    Chunk,
    Job,
    Reject,
    Snooze,
    TakenBack,
    answer_step,
    handler,
    result_of,
    retry_jobs,
    signal,
    stream_of,
    workflow,
)
from supervisor.errors import InvalidHandler, WorkflowWarning
from supervisor.pydantic_ai import run_agent
from supervisor.testing import drain, run, survives
from tests.db.shared import db, shared_dbs, shares_db
from tests.support.sizes import FULL
from tests.workflows import agent_shop as shops
from tests.workflows.agent_desk import Desk
from tests.workflows.agent_stage import (
    APPROVED,
    CUSTOMERS,
    Models,
    as_workflow,
    asking,
    conn,
    events,
    plain,
    stubborn,
    to_the_end,
)

__all__ = ["conn", "db", "shared_dbs"]
pytestmark = shares_db

_kinds = (f"run_agent.case{number}" for number in itertools.count())


# ---- concurrency


@pytest.mark.parametrize(
    "way", [shops.by_run, shops.with_own_id, shops.by_stream, shops.by_events, shops.by_iter, shops.with_handler]
)
def test_runs_in_branches_keep_their_steps_ids_and_tokens(conn, way):
    shop = shops.Shop(fails={("bob", "looked up"), ("dee", "thought 1"), ("cy!", "thought 2")})
    agent = shop.agent()

    async def serve(job, who):
        return await run_agent(job, way(agent, who))

    flow = as_workflow(lambda job: job.wait_all([job.spawn("serve", serve, job, who, item=who) for who in CUSTOMERS]))
    job = flow.enqueue(conn)
    for who in ("cy!", "ann!"):
        assert events(to_the_end(conn))[-1] == "waiting"
        signal(conn, *shop.tokens[who], APPROVED)
    assert events(to_the_end(conn))[-1] == "done"
    assert result_of(conn, job.id) == [shops.answer_for(who) for who in CUSTOMERS]
    assert shop.calls == shops.calls_for(CUSTOMERS)
    assert len({one for [one] in shop.ids.values()}) == len(CUSTOMERS)


def test_the_tools_of_one_response_overlap_even_if_some_start_late():
    started, all_three = asyncio.Event(), asyncio.Barrier(3)

    async def after_the_first(ctx, *, call, tool_def, args):
        if args["order"] > 1:
            await started.wait()
        return args

    async def meet(order: int):
        started.set()
        await asyncio.wait_for(all_three.wait(), 20)
        return "met"

    agent = plain(
        Desk([["meet 1", "meet 2", "meet 3"]]).model(), [Hooks(before_tool_execute=after_the_first)], tools=[meet]
    )
    assert events([run(asking(agent))]) == ["done"]


@pytest.mark.parametrize("seed", range(300 if FULL else 12))
def test_random_plans_make_each_call_once_whatever_their_timing(conn, seed):
    chance, orders = random.Random(seed), itertools.count()
    names = ["refund", "refund", "look", "close"]
    desk = Desk([[f"{chance.choice(names)} {next(orders)}" for _ in range(chance.randint(1, 4))] for _ in range(3)])
    desk.fails = set(chance.sample(list(desk.each_once), 4))

    async def dawdle(ctx, *, args, **more):
        await asyncio.sleep(chance.choice([0, 0, 0.002, 0.02]))
        return more.get("result", args)

    async def listen(ctx, stream):
        async for _ in stream:
            await asyncio.sleep(0)

    hooks = Hooks(before_tool_execute=dawdle, after_tool_execute=dawdle)
    agent = desk.agent(more=[hooks], listener=listen if seed % 3 == 0 else None)
    job = asking(agent, stream=chance.choice([None, "main"]), max_attempts=5).enqueue(conn)
    while (last := to_the_end(conn)[-1]).event == "waiting":
        desk.approve(conn)
    assert last.status == "done", last.error
    assert (result_of(conn, job.id), desk.calls) == (desk.answer, desk.each_once)
    assert len({key for [key] in desk.keys.values()}) == len(desk.keys)


def test_an_agent_survives_a_crash_at_each_point(db):
    desk = Desk([["refund 7", "look 1"], ["refund 8"]])
    with db.connect(autocommit=False) as conn:
        job = asking(desk.agent(), stream="main").new_job()
        survives(conn, job, reset=desk.keys.clear, state=lambda: {call: len(keys) for call, keys in desk.keys.items()})
    assert len(desk.keys) == 3


async def test_the_writes_of_an_async_tool_commit_with_its_step(db):
    async def book(ctx: RunContext, order: int):
        async with ctx.deps.transaction() as inside:
            await inside.execute("insert into booked values (%s)", [order])
        return "booked"

    async with await db.aconnect(autocommit=False) as conn:
        await conn.execute("create temp table booked (id int primary key)")
        flow = asking(plain(Desk([["book 1", "book 2"]]).model(), tools=[book]))
        await survives(conn, flow)  # a second insert would fail
        await flow.enqueue(conn)
        await drain(conn)
        assert await (await conn.execute("select id from booked order by id")).fetchall() == [(1,), (2,)]
        await conn.rollback()


def test_a_synchronous_tool_can_write_in_a_transaction(db):
    def book(ctx: RunContext, order: int):
        with ctx.deps.transaction() as inside:
            inside.execute("insert into booked values (%s)", [order])
        return "booked"

    with db.connect(autocommit=False) as conn:
        conn.execute("create temp table booked (id int primary key)")
        flow = asking(plain(Desk([["book 1", "book 2"]]).model(), tools=[book]))
        flow.enqueue(conn)
        assert events(drain(conn)) == ["done"]
        assert conn.execute("select count(*) from booked").fetchone() == (2,)
        conn.rollback()


def test_tools_and_output_functions_can_run_other_agents(conn):
    desk = Desk([])
    inner = desk.agent("inner")

    async def consult() -> str:
        return (await inner.run("Well?")).output

    async def work(job):
        await run_agent(job, plain(tools=[consult], output_type=consult).run("Help"))
        await job.sleep("rest", 60)

    as_workflow(work).enqueue(conn)
    assert (events(to_the_end(conn)), desk.calls) == (["waiting", "done"], {"model 0": 2})


# ---- deploys


def waiting(conn, desk):
    flow = asking(desk.agent())
    job = flow.enqueue(conn)
    assert events(drain(conn)) == ["waiting"]
    desk.approve(conn)
    return job.id, flow.kind


@pytest.mark.parametrize(
    ("of_agent", "of_call"),
    [
        ({"model": "second"}, {}),
        ({"instructions": "Be brief", "system_prompt": "Be kind"}, {"prompt": "Please help"}),
        ({"toolsets": [FunctionToolset([shops.answer_for], id="new")]}, {}),
        ({}, {"stream": "main"}),
    ],
)
def test_a_waiting_agent_continues_after_a_safe_deploy(conn, of_agent, of_call):
    desk = Desk()
    job, kind = waiting(conn, desk)
    asking(desk.agent(**of_agent), kind, **of_call)
    assert events(drain(conn)) == ["done"]
    assert (result_of(conn, job), desk.calls) == (desk.answer, desk.each_once)


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("plan", [[["refund 7"], ["close 7"], ["refund 8"]], [["refund 7", "refund 8", "close 7"]]])
@pytest.mark.parametrize(
    "change",
    [{"least_order": 8}, {"refund_as": "repay"}, {"name": "new"}, {"approved": ()}, {"approved": ("close", "refund")}],
    ids=str,
)
def test_an_unsafe_deploy_stops_the_agent_before_any_new_call_until_the_rollback(conn, change, plan, version):
    desk = Desk(plan)
    job, kind = waiting(conn, desk)
    before = desk.calls.copy()
    asking(desk.agent(**change), kind, version=version)
    [ran] = drain(conn)
    assert (ran.status, desk.calls, len(desk.asked)) == ("dead", before, 1)
    assert "formerly" not in ran.error

    asking(desk.agent(), kind)
    retry_jobs(conn, job)
    assert events(drain(conn)) == ["done"]
    assert (result_of(conn, job), desk.calls) == (desk.answer, desk.each_once)


@pytest.mark.parametrize("failed", ["model 1", "close 7", "model 2", "refund 8"])
def test_a_failed_call_is_not_retried_if_the_deploy_drops_a_call_of_an_earlier_round(conn, failed):
    desk = Desk()
    desk.fails = {failed}
    flow = asking(desk.agent(approved=()))
    flow.enqueue(conn)
    assert events(drain(conn)) == ["failed"]
    before = desk.calls.copy()
    asking(desk.agent(approved=(), least_order=8), flow.kind)
    assert ([ran.status for ran in to_the_end(conn)], desk.calls) == (["dead"], before)


def test_a_saga_that_is_retried_after_its_compensation_gives_no_call_an_earlier_result(conn):
    desk = Desk([["refund 7"]])
    desk.fails, agent = {"model 1"}, desk.agent()

    def release(result: str) -> None:
        desk.did("release")

    async def work(job):
        await job.step("reserve", desk.did, "reserve")
        return (await run_agent(job, agent.run("Help", deps=job))).output

    job = as_workflow(work, compensate={"reserve": release}, max_attempts=1).enqueue(conn)
    assert [ran.status for ran in to_the_end(conn)] == ["dead", "done"]
    desk.plan = [["refund 8"]]
    for _ in range(2):  # the first retry only asks about the tool's branch
        retry_jobs(conn, job.id)
        events(to_the_end(conn))
    assert (result_of(conn, job.id), desk.calls["refund 7"]) == ("refund 8", 1)


@pytest.mark.parametrize("mistake", ["lower limit", "changed tool", "malformed approval"])
def test_a_mistake_that_says_nothing_about_the_order_holds_its_compensation(conn, mistake):
    desk, limits = Desk(), UsageLimits()
    agent = desk.agent()

    def release(result: str) -> None:
        desk.did("release")

    async def work(job):
        await job.step("reserve", desk.did, "reserve")
        await run_agent(job, agent.run("Help", deps=job, usage_limits=limits))

    as_workflow(work, compensate={"reserve": release}).enqueue(conn)
    assert events(drain(conn)) == ["waiting"]
    if mistake == "lower limit":
        limits = UsageLimits(request_limit=1)
    elif mistake == "changed tool":
        agent = desk.agent(least_order=8, retries=0)
    else:
        signal(conn, desk.asked[0][0], "yes")
    desk.approve(conn)
    assert ([ran.status for ran in to_the_end(conn)], desk.calls["release"]) == (["dead"], 0)


# ---- approvals and timeouts


def test_an_approval_does_not_count_for_a_new_response(conn):
    desk = Desk([["close 7"]])
    desk.fails = {"close 7"}
    job = asking(desk.agent(), max_attempts=1).enqueue(conn)
    drain(conn)
    desk.approve(conn)
    assert drain(conn)[0].status == "dead"
    desk.plan = [["close 8"]]
    retry_jobs(conn, job.id, from_step="desk.model")
    assert (events(drain(conn)), desk.calls) == (["waiting"], {"model 0": 2})


def test_a_malformed_approval_can_be_asked_for_again(conn):
    desk = Desk()
    job = asking(desk.agent()).enqueue(conn)
    drain(conn)
    signal(conn, desk.asked[0][0], "yes")
    [ran] = drain(conn)
    assert (ran.status, "is not valid" in ran.error) == ("dead", True)
    retry_jobs(conn, job.id, from_step="desk.model#2")
    assert events(drain(conn)) == ["waiting"]
    desk.approve(conn)
    assert (events(drain(conn)), desk.calls["refund 7"]) == (["done"], 1)


def test_an_approval_that_leaves_out_a_call_is_named_as_the_cause(conn):
    desk = Desk([["close 7", "close 8"]])
    asking(desk.agent()).enqueue(conn)
    drain(conn)
    signal(conn, desk.asked[0][0], {"approvals": {"c0": True}})
    [ran] = drain(conn)
    assert (ran.status, desk.calls["close 7"], desk.calls["close 8"]) == ("dead", 1, 0)
    assert "must approve or deny all" in ran.error


def test_an_approval_that_times_out_denies_the_call(conn):
    desk = Desk([["close 7"]])
    impatient = HandleDeferredToolCalls(lambda ctx, requests, token: None, timeout=timedelta(hours=1), id="impatient")
    job = asking(desk.agent(more=[impatient])).enqueue(conn)
    assert events(to_the_end(conn)) == ["waiting", "done"]
    assert "No decision" in result_of(conn, job.id)


@pytest.mark.parametrize("tool", ["close", "hang", "block"])
def test_job_timeout_interrupts_an_agent_at_the_same_point_in_each_replay(conn, tool):
    desk = Desk([["refund 7", f"{tool} 7"]])

    async def hang(order: int):
        await asyncio.Event().wait()

    def block(order: int):
        time.sleep(2.5)
        return desk.did("block")

    agent = desk.agent(toolsets=[FunctionToolset([hang, block], id="slow")])

    async def work(job):
        with pytest.raises(TimeoutError):
            async with job.timeout(2):
                await run_agent(job, agent.run("Help", deps=job))
        await job.sleep("rest", 60)

    as_workflow(work).enqueue(conn)
    assert events(to_the_end(conn))[-2:] == ["waiting", "done"]
    assert desk.calls == Counter({"model 0": 1, "refund 7": 1, "block": int(tool == "block")})


# ---- errors


def limited(seconds):
    async def answer(messages, info):
        raise ModelHTTPError(429, "busy", headers={"retry-after": str(seconds)})

    return FunctionModel(answer)


@pytest.mark.parametrize("model", [limited(900), FallbackModel(limited(2000), limited(900))])
def test_the_next_attempt_waits_for_retry_after(model):
    ran = run(asking(plain(model)))
    assert (ran.event, ran.due_in_s) == ("failed", 900)


def test_a_workflow_catches_the_original_error_in_each_replay(conn):
    async def work(job):
        with pytest.raises(ModelHTTPError):
            await run_agent(job, plain(limited(900)).run("Help"))
        await job.sleep("rest", 60)

    as_workflow(work).enqueue(conn)
    assert events(to_the_end(conn)) == ["waiting", "done"]


@pytest.mark.parametrize(("error", "statuses"), [(Reject("no"), ["cancelled"]), (Snooze(60), ["queued", "done"])])
def test_a_tool_can_decide_the_outcome_of_its_job(conn, error, statuses):
    errors = [error]

    def decide():
        if errors:
            raise errors.pop()

    asking(plain(tools=[decide])).enqueue(conn)
    assert [ran.status for ran in to_the_end(conn)] == statuses


def test_each_attempt_tries_all_fallbacks(conn):
    models = Models("first", "spare")
    job = asking(models.agent("fallback")).enqueue(conn)
    assert events(drain(conn)) == ["failed"]
    models.down = {"spare"}
    assert events(to_the_end(conn)) == ["done"]
    assert (result_of(conn, job.id), models.calls) == ("first", ["first", "spare", "first"])


def test_a_model_that_stays_down_through_pauses_uses_up_the_attempts(conn):
    patient = RetryOnModelErrors(retry_on=ModelHTTPError, initial_delay=100, max_delay=100)
    asking(plain(Models("first")["first"], [patient]), max_attempts=2).enqueue(conn)
    assert events(to_the_end(conn)) == ["waiting", "waiting", "failed", "failed"]


def test_an_agent_that_gives_up_is_dead_at_once_and_names_the_cure(conn):
    calls = Counter()
    job = asking(stubborn(calls, wrong=2)).enqueue(conn)
    [ran] = to_the_end(conn)
    [step] = re.findall(r"--from '(.*?)'", ran.error)
    retry_jobs(conn, job.id, from_step=step)
    assert (events(to_the_end(conn)), calls) == (["done"], {"paid": 1, "answered": 3})


# ---- streams and values


def test_readers_keep_only_the_accepted_answer(conn):
    answers = iter(["broken", "wrong", "right"])

    async def stream(messages, info):
        yield (text := next(answers))
        if text == "broken":
            raise ConnectionError

    agent = plain(FunctionModel(stream_function=stream))

    @agent.output_validator
    def check(text: str):
        if text == "wrong":
            raise ModelRetry("no")
        return text

    job = asking(agent, stream="main").enqueue(conn)
    assert events(to_the_end(conn)) == ["failed", "done"]
    read = list(stream_of(conn, job.id))
    gone = {one.part for one in read if isinstance(one, TakenBack)}
    assert [one.value for one in read if isinstance(one, Chunk) and one.part not in gone] == ["right"]


@pytest.mark.parametrize(("size", "status"), [(2**21, "done"), (2**24, "dead"), (None, "dead")])
def test_a_result_must_be_json_of_up_to_16_mib(size, status):
    def fetch():
        return object() if size is None else "x" * size

    assert run(asking(plain(FakeModel(custom_output_text="seen"), tools=[fetch]))).status == status


def test_an_operator_can_supply_the_result_of_a_tool(conn):
    def fetch():
        return "x" * 2**24

    job = asking(plain(tools=[fetch])).enqueue(conn)
    drain(conn)
    assert answer_step(conn, job, "plain.tool.fetch", {"kind": "tool_return", "result": "short"})
    assert (events(drain(conn)), result_of(conn, job.id)) == (["done"], '{"fetch":"short"}')


def test_a_tool_whose_result_has_no_json_form_is_not_called_again(conn):
    calls = []

    def fetch():
        calls.append(object())
        return calls

    job = asking(plain(tools=[fetch])).enqueue(conn)
    drain(conn)
    retry_jobs(conn, job.id)
    assert ([ran.status for ran in drain(conn)], len(calls)) == (["dead"], 1)


def test_a_test_can_override_the_model(conn):
    agent = plain("openai:never-called", defer_model_check=True)
    job = asking(agent).enqueue(conn)
    with agent.override(model=FakeModel(custom_output_text="fake")):
        assert events(drain(conn)) == ["done"]
    assert result_of(conn, job.id) == "fake"


# ---- what cannot be recorded


class Custom(AbstractToolset):
    id = "custom"

    async def get_tools(self, ctx):
        return {}

    async def call_tool(self, name, tool_args, ctx, tool):
        raise AssertionError


async def both():
    return await asyncio.gather(plain().run("a"), plain().run("b"))


async def cut_short():
    async def expire():
        limit.reschedule(0)
        await asyncio.sleep(0.05)

    async with asyncio.timeout(None) as limit:
        await plain(tools=[expire]).run("a")


async def nested(ctx: RunContext):
    await run_agent(ctx.deps, plain().run("a"))


@pytest.mark.parametrize(
    ("call", "alternative"),
    [
        (lambda job: both(), "job.spawn"),
        (lambda job: cut_short(), "job.timeout"),
        (lambda job: plain().run("a", timeout=60), "job.timeout"),
        (lambda job: Agent("test").run("a"), "JobDurability()"),
        (lambda job: plain().run_stream("a"), "into an async function"),
        (lambda job: plain(toolsets=[Custom()]).run("a"), "DynamicToolset"),
        (lambda job: plain().run("a", toolsets=[FunctionToolset([both])]), "construct"),
        (lambda job: plain(tools=[nested]).run("a", deps=job), "without run_agent"),
    ],
)
def test_unrecordable_features_are_refused_with_the_alternative(call, alternative):
    ran = run(as_workflow(lambda job: run_agent(job, call(job))))
    assert ran.status == "dead"
    assert alternative in ran.error


def test_several_dynamic_toolsets_are_recorded(conn):
    desk = Desk()
    asking(desk.agent(toolsets=[DynamicToolset(lambda ctx: Custom(), id=name) for name in "ab"])).enqueue(conn)
    assert events(drain(conn)) == ["waiting"]
    desk.approve(conn)
    assert (events(drain(conn)), desk.calls) == (["done"], desk.each_once)


def test_a_compensation_for_a_tool_is_refused_before_the_tool_runs():
    desk = Desk()

    def undo(result: str) -> None: ...

    ran = run(asking(desk.agent(), compensate={"desk.tool.refund": undo}))
    assert ("when_dead" in ran.error, desk.calls["refund 7"]) == (True, 0)


greeter = plain()


def test_a_synchronous_handler_and_a_forgotten_run_agent_are_reported():
    @handler(next(_kinds))
    def synchronous(job: Job):
        asyncio.run(run_agent(job, greeter.run("a")))

    @workflow(next(_kinds))
    async def forgetful(job: AsyncJob):
        await greeter.run("a")

    assert "@workflow" in run(synchronous).error
    with pytest.raises(InvalidHandler, match=r"await run_agent\("):
        run(forgetful)
    with pytest.warns(WorkflowWarning, match=r"await run_agent\("):
        run(as_workflow(lambda job: greeter.run("a")))

"""`job.step_key(name)` in a task or thread that `job.spawn` did not start gives the key of the code that started it."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
from asgiref.sync import sync_to_async

from supervisor import Job, handler, testing, workflow

POOL = ThreadPoolExecutor(1)


async def in_task(function):
    async def call():
        return function()

    return await asyncio.create_task(call())


ELSEWHERE = {
    "sync_to_async": lambda function: sync_to_async(function)(),
    "any thread": lambda function: sync_to_async(function, thread_sensitive=False)(),
    "to_thread": asyncio.to_thread,
    "executor": lambda function: asyncio.get_running_loop().run_in_executor(POOL, function),
    "task": in_task,
}
everywhere = pytest.mark.parametrize("place", ELSEWHERE)
scenario = {}


@handler("thread_keys.plain")
async def plain(job: Job) -> None:
    await scenario["code"](job)


@workflow("thread_keys.workflow")
async def in_workflow(job: Job) -> None:
    await scenario["code"](job)


def run(code, declared=plain):
    scenario["code"] = code
    return testing.run(declared)


@everywhere
@pytest.mark.parametrize("declared", [plain, in_workflow])
def test_it_gets_the_key_of_the_handler_and_of_its_next_step(place, declared):
    keys = []

    async def code(job):
        def own_key() -> str:
            return job.step_key()

        keys.append(await ELSEWHERE[place](lambda: job.step_key("charge")))
        keys.extend([job.step_key("charge"), await job.step("charge", own_key)])

    run(code, declared)
    assert keys == [keys[0]] * 3


@everywhere
def test_a_second_one_needs_an_item(place):
    keys = []

    async def code(job):
        for item in (1, 2, None, None):
            keys.append(await ELSEWHERE[place](lambda item=item: job.step_key("charge", item=item)))  # noqa: PERF401

    assert "pass `item=`" in run(code).error
    assert len(set(keys)) == len(keys) == 3


@pytest.mark.parametrize("place", ["sync_to_async", "to_thread", "task"])
def test_the_same_one_may_ask_again_and_for_other_names(place):
    keys = []

    async def code(job):
        keys.extend(await ELSEWHERE[place](lambda: [job.step_key(name) for name in ("charge", "ship", "charge") * 2]))

    run(code)
    assert keys == [keys[0], keys[1], keys[0]] * 2
    assert keys[0] != keys[1]


@everywhere
@pytest.mark.parametrize("name", [None, "charge"])
def test_inside_a_step_it_gets_the_key_of_that_step(place, name):
    keys = []

    async def code(job):
        async def charge() -> None:
            keys.extend([job.step_key(), await ELSEWHERE[place](lambda: job.step_key(name))])

        await job.step("charge", charge)

    run(code)
    assert keys == [keys[0]] * 2


def test_each_spawned_branch_passes_on_its_own_key():
    keys = []

    async def code(job):
        async def one():
            return job.step_key("charge"), await asyncio.to_thread(job.step_key, "charge")

        keys.extend(await job.wait_all([job.spawn("one", one) for _ in range(2)]))

    run(code)
    assert [len(set(pair)) for pair in keys] == [1, 1]
    assert keys[0] != keys[1]

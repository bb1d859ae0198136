"""A task counts as idle only if nothing but its own run can wake it. Otherwise a correct replay seems stuck."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from supervisor.durable.inferred.branch_states import BranchStates


@asynccontextmanager
async def handler_in(coroutine, others=()):
    """Yield a function that says whether a handler is idle while it awaits *coroutine*."""
    task = asyncio.Task(coroutine)
    await asyncio.sleep(0)
    root = branch(task=task, coroutine=coroutine, awaits=task._fut_waiter)
    tree = SimpleNamespace(root=root, others=others, package="tests")
    try:
        yield lambda: BranchStates(tree).rests(root)
    finally:
        task.cancel()
        await asyncio.wait([task])


def branch(**given):
    return SimpleNamespace(**{"task": None, "call": None, "pool": None, "ended": False, "is_stranger": False} | given)


@pytest.mark.parametrize("wait", [lambda one: asyncio.wait([one]), lambda one: asyncio.wait_for(one, 600)])
async def test_a_task_is_busy_until_it_has_noticed_the_end_of_a_future(wait):
    future = asyncio.get_running_loop().create_future()
    async with handler_in(wait(future)) as is_idle:
        assert not is_idle()
        future.set_result(None)
        assert not is_idle()


async def test_a_future_whose_end_was_noticed_keeps_no_task_busy():
    future, other = asyncio.get_running_loop().create_future(), asyncio.Task(asyncio.Event().wait())
    async with handler_in(asyncio.wait([future, other]), [branch(task=other)]) as is_idle:
        future.set_result(None)
        assert not is_idle()
        await asyncio.sleep(0)
        assert is_idle()
    other.cancel()


@pytest.mark.parametrize("in_a_step", [False, True])
@pytest.mark.parametrize("wait", [lambda one: one, lambda one: asyncio.wait([one])], ids=["anyio 4.16", "anyio 4.17"])
async def test_a_task_is_idle_only_while_its_thread_of_anyio_is_in_a_step(wait, in_a_step):
    async def run_sync_in_worker_thread():
        await wait(asyncio.get_running_loop().create_future())

    async with handler_in(run_sync_in_worker_thread(), [branch(is_stranger=True)] * in_a_step) as is_idle:
        assert is_idle() == in_a_step

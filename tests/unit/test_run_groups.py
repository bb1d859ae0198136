"""Runs that end in the same turn of the event loop are finished as a group, and none of them is lost."""

import asyncio
import contextvars
import os
import random
import sys
import threading
from pathlib import Path
from typing import Any

import pytest

from supervisor import handler
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.worker.running.threads import Threads
from supervisor.service.worker.state.claim_size import Capacity
from tests.support.executors import Returned, board, claimed, executor
from tests.support.waiting import wait_until_async

__all__ = ["board"]

tenant = contextvars.ContextVar("tenant", default="")
seen: list[tuple[str, object]] = []


@handler("g.at_once")
async def at_once() -> None:
    seen.append((tenant.get(), asyncio.current_task()))
    tenant.set("acme")


@handler("g.raises")
async def raises() -> None:
    raise ValueError("wrong")


@handler("g.cancels_all")
async def cancels_all() -> None:
    for task in asyncio.all_tasks():
        if task.get_coro().cr_code.co_name.startswith("handler_call_"):  # type: ignore[union-attr]
            task.cancel()


async def test_jobs_that_never_suspend_come_back_together_and_share_no_task_or_context(board: Scoreboard) -> None:
    seen.clear()
    sink = Returned()
    slots = executor(board, sink)
    slots.take([claimed(n, "g.at_once") for n in range(1, 11)])
    await wait_until_async(lambda: len(sink.runs) == 10)
    assert sink.groups == [[1, 2, 3, 4], [5, 6, 7, 8], [9, 10]]
    assert {value for value, _ in seen} == {""}
    assert len({task for _, task in seen}) == 10
    assert slots.running == {}


async def test_jobs_that_resume_in_the_same_turn_come_back_together(board: Scoreboard) -> None:
    sink = Returned()
    slots = executor(board, sink)
    slots.take([claimed(n, "x.short") for n in range(1, 7)])
    await wait_until_async(lambda: len(sink.runs) == 6)
    assert sink.groups == [[1, 2, 3, 4], [5, 6]]


@pytest.mark.parametrize("slots", [1, 2, 3, 8])
async def test_outcomes_do_not_depend_on_how_runs_are_grouped(board: Scoreboard, slots: int) -> None:
    seen.clear()
    kinds = {"g.at_once": "done", "x.short": "done", "g.raises": "failed", "x.thread": "done", "no.kind": "unknown"}
    jobs = [claimed(n, kind) for n, kind in enumerate(random.Random(slots).choices(list(kinds), k=60))]
    sink = Returned()
    executor(board, sink, slots=slots).take(jobs)
    await wait_until_async(lambda: len(sink.runs) >= len(jobs))
    assert sorted(sink.events()) == [(job.id, kinds[job.kind]) for job in jobs]
    assert {value for value, _ in seen} == {""}


async def test_a_group_does_not_wait_for_a_job_that_suspends(board: Scoreboard) -> None:
    sink = Returned()
    slots = executor(board, sink)
    slots.take([claimed(1), claimed(2, "g.at_once"), claimed(3, "g.raises"), claimed(4, "x.short")])
    await wait_until_async(lambda: len(sink.runs) == 3)
    assert sink.groups == [[2, 3], [4]]
    assert list(slots.running) == [(1, 1)]
    slots.interrupt()
    await wait_until_async(lambda: not slots.running)
    assert sink.events() == [(2, "done"), (3, "failed"), (4, "done"), (1, "interrupted")]


async def test_jobs_whose_tasks_a_neighbour_cancels_before_they_start_come_back_once(board: Scoreboard) -> None:
    sink = Returned()
    slots = executor(board, sink)
    slots.take([claimed(1, "g.cancels_all"), claimed(2, "g.at_once"), claimed(3)])
    await wait_until_async(lambda: not slots.running)
    assert sink.events() == [(1, "done"), (2, "failed"), (3, "failed")]


async def test_a_task_factory_may_delay_the_handler(board: Scoreboard) -> None:
    async def later(coroutine: Any) -> Any:
        await asyncio.sleep(0)
        return await coroutine

    sink, loop = Returned(), asyncio.get_running_loop()
    slots, before = executor(board, sink), loop.get_task_factory()
    loop.set_task_factory(lambda loop, coroutine, **options: asyncio.Task(later(coroutine), loop=loop, **options))
    try:
        slots.take([claimed(1, "g.at_once"), claimed(2, "g.raises")])
    finally:
        loop.set_task_factory(before)
    await wait_until_async(lambda: not slots.running)
    assert sink.events() == [(1, "done"), (2, "failed")]


audit_hooks: list[Any] = []
directories: list[str] = []


@handler("g.directory")
async def directory(go_to: str = "") -> None:
    directories.append(str(Path.cwd()))
    if go_to:
        for hook in audit_hooks:
            hook("os.chdir", (go_to,))
        os.chdir(go_to)


async def test_a_changed_directory_is_restored_before_the_next_job_of_the_group(
    board: Scoreboard, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    home, payload = str(Path.cwd()), f'{{"go_to": "{tmp_path}"}}'
    monkeypatch.chdir(home)
    monkeypatch.setattr(sys, "addaudithook", audit_hooks.append)  # a real hook could not be removed
    slots = executor(board, Returned())
    slots.take([claimed(1, "g.directory", payload=payload)])  # the first change installs the hook
    await wait_until_async(lambda: not slots.running)
    slots.take([claimed(2, "g.directory", payload=payload), claimed(3, "g.directory")])
    await wait_until_async(lambda: not slots.running)
    assert directories == [home] * 3


def failing_once(real: Any) -> Any:
    calls: list[object] = []

    def call(*arguments: Any, **options: Any) -> Any:
        calls.append(arguments)
        if len(calls) == 1:
            raise MemoryError
        return real(*arguments, **options)

    return call


async def test_a_job_whose_task_cannot_be_watched_at_first_comes_back(board: Scoreboard) -> None:
    class Task(asyncio.Task[Any]):
        watch = failing_once(asyncio.Task.add_done_callback)

        def add_done_callback(self, *arguments: Any, **options: Any) -> None:
            self.watch(*arguments, **options)

    sink, loop = Returned(), asyncio.get_running_loop()
    slots, before = executor(board, sink), loop.get_task_factory()
    loop.set_task_factory(lambda loop, coroutine, **options: Task(coroutine, loop=loop, **options))
    try:
        slots.take([claimed(1, "x.short"), claimed(2, "x.short")])
    finally:
        loop.set_task_factory(before)
    await wait_until_async(lambda: not slots.running)
    assert sorted(sink.events()) == [(1, "done"), (2, "done")]


async def test_an_error_in_finishing_one_run_does_not_lose_the_rest_of_its_group(
    board: Scoreboard, monkeypatch: pytest.MonkeyPatch
) -> None:
    errors: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    monkeypatch.setattr(Capacity, "ended", failing_once(Capacity.ended))
    sink = Returned()
    slots = executor(board, sink)
    slots.take([claimed(n, "g.at_once") for n in (1, 2, 3)])
    await wait_until_async(lambda: not slots.running)
    assert sink.events() == [(1, "done"), (2, "done"), (3, "done")]
    assert [type(error["exception"]) for error in errors] == [MemoryError]


async def test_calls_that_threads_complete_while_the_loop_is_busy_share_one_wake_up() -> None:
    loop = asyncio.get_running_loop()
    errors: list[dict[str, Any]] = []
    loop.set_exception_handler(lambda _, context: errors.append(context))
    threads, reported, may_end = Threads(loop, lambda: None, 60.0), threading.Event(), threading.Event()
    events: list[object] = []
    threads.after_ends = lambda: events.append("after")
    threads.reserve()  # a single thread, so the calls run in order
    threads.submit(failing_once(events.append), lambda: None)
    threads.submit(events.append, lambda: None)
    threads.submit(events.append, int, "not a number")
    threads.submit(events.append, lambda: (reported.set(), may_end.wait(20)))
    assert reported.wait(20)
    await wait_until_async(lambda: events)
    assert (events, len(errors), threads.busy) == ([False, True, "after"], 1, 1)
    may_end.set()
    await wait_until_async(lambda: not threads.busy)
    assert events[3:] == [False, "after"]

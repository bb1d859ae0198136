"""After a freeze, the processor time of each thread decides which job is charged for its timeout."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from supervisor.service.worker.isolation import freezes
from supervisor.service.worker.pacing.meter import InterpreterMeter

FREEZE_S = 2.0


def compute(seconds):
    while time.thread_time() < seconds:
        pass
    return threading.get_native_id()


async def test_the_thread_that_computed_is_charged_and_the_one_that_waited_is_not(monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: 0.0, thread_time=time.thread_time)
    monkeypatch.setattr(freezes, "time", clock)
    running, blamed = {}, []
    watch = freezes.FreezeWatch(running, SimpleNamespace(note_froze_worker=blamed.append), lambda: 0.0)
    unset = dict.fromkeys(("outcome", "awaited_task", "task", "batch_runs", "ended", "protected"))

    with ThreadPoolExecutor(1) as busy, ThreadPoolExecutor(1) as idle:
        for name, thread in {"busy": busy.submit(compute, FREEZE_S / 3), "idle": idle.submit(compute, 0)}.items():
            running[name] = SimpleNamespace(
                key=name, entry=name, thread=thread.result(), thread_cpu_s=0.0, started=0.0, deadline=1.0, **unset
            )
        clock.monotonic = lambda: FREEZE_S
        watch._sample()

    assert blamed == ["busy"]
    assert [name for name, run in running.items() if watch.may_have_delayed(run)] == ["idle"]


SYNC, ASYNC = SimpleNamespace(is_async=False), SimpleNamespace(is_async=True)


@pytest.mark.parametrize(
    ("other", "last_end", "is_charged"),
    [
        pytest.param({}, 0.0, True, id="a waiting task"),
        pytest.param({"outcome": "done", "ended": 0.1}, 0.1, True, id="a task that ended before the freeze"),
        pytest.param({"handler": SYNC, "awaited_task": object()}, 0.0, True, id="a thread that waits for the loop"),
        pytest.param({"handler": SYNC, "outcome": "done", "ended": 0.1}, 0.0, True, id="a thread that ended before"),
        pytest.param({"handler": SYNC}, 0.0, False, id="a thread without a clock"),
        pytest.param(
            {"handler": SYNC, "outcome": "done", "ended": FREEZE_S}, 0.0, False, id="a thread that just ended"
        ),
        pytest.param({"outcome": "done", "ended": FREEZE_S}, 0.0, False, id="a task that just ended"),
        pytest.param({}, FREEZE_S, False, id="a run that has just left"),
    ],
)
async def test_a_late_sample_blames_the_current_task_only_if_no_other_run_explains_the_freeze(
    monkeypatch, other, last_end, is_charged
):
    clock = SimpleNamespace(monotonic=lambda: 0.0, thread_time=time.thread_time)
    monkeypatch.setattr(freezes, "time", clock)
    usual = dict.fromkeys(("outcome", "awaited_task", "task", "batch_runs", "protected"))
    usual |= {"handler": ASYNC, "thread": 0, "thread_cpu_s": 0.0, "started": 0.0, "deadline": 1.0, "ended": 0.0}
    runs = {"current": {"task": asyncio.current_task()}, "other": other}
    running = {name: SimpleNamespace(key=name, entry=name, **usual | fields) for name, fields in runs.items()}
    blamed = []
    watch = freezes.FreezeWatch(running, SimpleNamespace(note_froze_worker=blamed.append), lambda: last_end)

    clock.monotonic = lambda: FREEZE_S
    watch._sample()

    assert blamed == (["current"] if is_charged else [])
    assert watch.may_have_delayed(running["current"]) is not is_charged


async def test_a_measurement_after_a_freeze_does_not_count_as_another_job(monkeypatch):
    meter, began = InterpreterMeter(), time.monotonic()
    clock = SimpleNamespace(monotonic=lambda: began, thread_time=time.thread_time)
    monkeypatch.setattr(freezes, "time", clock)
    alone = SimpleNamespace(key="alone", started=began, deadline=began + 1, batch_runs=None, protected=False)
    watch = freezes.FreezeWatch({"alone": alone}, None, lambda: meter.ended_at)

    clock.monotonic = lambda: began + FREEZE_S
    meter.measure([], began + FREEZE_S, len)

    assert not watch.may_have_delayed(alone)

"""After a freeze, the processor time of each thread decides which job is charged for its timeout."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

from supervisor.worker.isolation import freezes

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

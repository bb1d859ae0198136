"""The threads for a group of jobs exist before the first of those jobs can compete for the interpreter."""

import asyncio
import threading
from unittest.mock import Mock

import pytest

from supervisor.service.worker.running.threads import NoThread, Threads


async def test_prepared_calls_need_no_further_thread(monkeypatch):
    threads, ends = Threads(asyncio.get_running_loop(), Mock(), 60), asyncio.Queue()
    threads.prepare(3)
    together = threading.Barrier(3, timeout=30)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread")))
        threads.prepare(4)
        for _ in range(3):
            threads.reserve()
            threads.submit(ends.put_nowait, together.wait)
        with pytest.raises(NoThread):
            threads.reserve()
    assert [await ends.get() for _ in range(3)] == [False] * 3

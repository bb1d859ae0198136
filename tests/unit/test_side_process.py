"""A process beside the workers that does not come up is ended and started again."""

import asyncio
from collections.abc import Callable

import pytest
import uvloop

from supervisor.service.parent.workers.processes import side_process
from supervisor.service.parent.workers.processes.side_process import SideProcess
from supervisor.settings import Settings


async def test_a_side_process_that_never_begins_its_work_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(side_process, "START_S", 0.3)
    # It reads its input to an end that does not come.
    one = SideProcess(Settings.load(restart_budget=100), "postgresql://nowhere", name="relay", program=("json.tool",))
    one.start()
    seen = set()
    try:
        async with asyncio.timeout(30):
            while len(seen) < 2:
                seen |= {one.pid} - {None}
                await asyncio.sleep(0.01)
    finally:
        await one.stop()


@pytest.mark.parametrize("loop", [uvloop.new_event_loop, asyncio.new_event_loop], ids=["uvloop", "asyncio"])
def test_a_working_side_process_is_left_alone(loop: Callable[[], asyncio.AbstractEventLoop]) -> None:
    """Under uvloop too, the parent must notice that the process has started. Otherwise it replaces it each minute."""

    async def main() -> None:
        one = SideProcess(Settings.load(), "postgresql://nowhere", name="relay", program=("tests.support.beside",))
        process = await one._spawn()
        async with asyncio.timeout(30):
            await one._wait_until_started(process)
        assert process.returncode is None
        process.terminate()
        await process.wait()

    with asyncio.Runner(loop_factory=loop) as runner:
        runner.run(main())

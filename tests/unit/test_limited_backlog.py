"""Jobs of limited queues go to the front of a worker's backlog, without displacing what must come before them."""

from contextlib import closing
from types import SimpleNamespace

from supervisor.service.wire.scoreboard import Scoreboard
from tests.support.executors import Returned, claimed, executor, together
from tests.support.waiting import wait_until_async


class Recording(Returned):
    def request_start_recording(self):
        pass


async def test_a_job_whose_start_is_being_recorded_stays_first():
    recorder, sink = SimpleNamespace(kinds=frozenset({"x.short"}), pending=[]), Recording()
    with closing(Scoreboard.create(8)) as board:
        slots = executor(board, sink, slots=1, recorder=recorder)
        slots.take([claimed(1, "x.short")])
        slots.take([claimed(2, "x.short", queue="limited")], {"limited"})
        assert [run.job.id for run in slots.jobs.backlog] == [1, 2]

        [first], recorder.pending = recorder.pending, []
        first.start_recorded = True
        slots.start_recorded([first])
        await wait_until_async(lambda: sink.events() == [(1, "done")])


async def test_the_rest_of_a_batch_follows_its_first_jobs():
    with closing(Scoreboard.create(8)) as board:
        slots = executor(board, Returned())
        slots.jobs.pause_reasons.add("completing_batch")
        slots.take([claimed(1), claimed(2, together.kind, queue="limited")], {"limited"})
        slots.take([claimed(n, together.kind, queue="limited") for n in (3, 4)], {"limited"}, fills_batch=True)
        assert [run.job.id for run in slots.jobs.backlog] == [2, 3, 4, 1]

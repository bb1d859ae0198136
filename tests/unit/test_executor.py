"""The slots of a worker, without a database: each job that is taken comes back, once."""

# ruff: noqa: F811 - the fixture

import asyncio
import functools
import gc
import itertools
import json
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, cast

import pytest

from supervisor import Batch, Job, handler, on_enqueue
from supervisor.core.client.inheriting import with_inherited_headers
from supervisor.core.model.claims import ClaimedJob
from supervisor.core.model.hooks import Hook, hooks
from supervisor.core.model.new_job import NewJob
from supervisor.errors import InvalidHandler, LeaseLost
from supervisor.service.wire.hand_over_messages import HandlerCall, HandOver, Offer, ProcessNeeds
from supervisor.service.wire.scoreboard import Phase, Scoreboard
from supervisor.service.wire.worker_config import Role
from supervisor.service.worker.claiming.crash_suspects import reserve, resume
from supervisor.service.worker.claiming.session_recovery import SessionRecovery
from supervisor.service.worker.results.run_metrics import RunMetrics
from supervisor.service.worker.running.executor import Executor
from supervisor.service.worker.state.hand_overs import HandOvers
from supervisor.settings import PREFETCH, PREFETCH_SHORT
from tests.support.executors import (
    Item,
    Returned,
    board,  # noqa: F401
    calls,
    claimed,
    executor,
    threads_ran,
)
from tests.support.waiting import wait_until_async


def room(slots: Executor) -> int:
    return 0 if (found := slots.room()) is None else found.jobs


async def test_a_timeout_before_the_first_step_calls_the_error_hooks(board: Scoreboard) -> None:
    sink, reported = Returned(), []
    slots = executor(board, sink)
    slots.calls.invoker.hooks.error_hooks = (Hook(lambda job, error: reported.append((job.id, type(error))), given=2),)
    slots.take([claimed(1), claimed(2)])
    slots.running[1, 1].stop("timeout")
    slots.running[2, 1].stop("drain")
    await wait_until_async(lambda: len(sink.runs) == 2)
    assert (reported, sorted(sink.events())) == ([(1, TimeoutError)], [(1, "failed"), (2, "interrupted")])


async def test_a_run_cancelled_before_its_first_step_comes_back(board: Scoreboard) -> None:
    """A task that is cancelled this early never runs a line of its coroutine. Its slot must still be freed."""
    sink = Returned()
    slots = executor(board, sink)
    slots.take([claimed(1)])
    assert slots.running[1, 1].stop("cancel")
    await wait_until_async(lambda: sink.runs)
    assert sink.events() == [(1, "failed")]
    assert slots.running == {}
    assert [entry.phase for entry in board.read().entries] == [Phase.RETURNED]


async def test_a_job_that_cannot_be_started_fails_alone(board: Scoreboard) -> None:
    sink = Returned()
    slots = executor(board, sink)
    slots.take([claimed(1, timeout_s=float("nan")), claimed(2, "x.short"), claimed(3, "no.such.kind")])
    await wait_until_async(lambda: len(sink.runs) == 3)
    assert sorted(sink.events()) == [(1, "failed"), (2, "done"), (3, "unknown")]
    assert slots.running == {}


async def test_an_infinite_timeout_means_no_timeout(board: Scoreboard) -> None:
    sink = Returned()
    slots = executor(board, sink)
    slots.take([claimed(1, "x.short", timeout_s=float("inf"))])
    await wait_until_async(lambda: sink.runs)
    assert sink.events() == [(1, "done")]


async def test_a_suspect_of_an_unknown_kind_leaves_room_for_others(board: Scoreboard) -> None:
    sink = Returned()
    slots = executor(board, sink)
    await reserve(slots, empty=True)
    slots.take_suspect(claimed(1, "no.such.kind", suspect=True))
    await slots.wait_while(lambda: bool(slots.running))
    assert sink.events() == [(1, "unknown")]
    resume(slots)
    assert room(slots) > 0


async def test_becoming_quiet_hands_the_backlog_back_and_starts_nothing(board: Scoreboard) -> None:
    sink = Returned()
    slots = executor(board, sink, slots=1)
    slots.take([claimed(1), claimed(2), claimed(3)])
    quiet = asyncio.ensure_future(reserve(slots, empty=True))
    await wait_until_async(lambda: len(sink.runs) == 2)
    assert sink.events() == [(2, "released"), (3, "released")]
    assert room(slots) == 0
    slots.take([claimed(4)])  # its claim was under way
    assert sink.events()[2:] == [(4, "released")]
    slots.running[1, 1].stop("cancel")
    await quiet
    slots.take_suspect(claimed(5, "x.short", suspect=True))
    await slots.wait_while(lambda: bool(slots.running))
    resume(slots)
    assert sink.events()[3:] == [(1, "failed"), (5, "done")]
    assert room(slots) > 0


async def test_a_suspect_gets_the_next_free_slot_and_is_handed_over(board: Scoreboard) -> None:
    sink, sent = Returned(), []
    slots = executor(board, sink, slots=2, hand_overs=HandOvers(sent.append, lambda: 77))
    slots.take([claimed(1), claimed(2), claimed(3)])
    reserved = asyncio.ensure_future(reserve(slots, empty=False))
    await asyncio.sleep(0)
    assert not reserved.done()

    slots.running[1, 1].stop("cancel")
    await reserved
    slots.take_suspect(claimed(4, suspect=True))
    resume(slots)

    assert sent == [
        HandOver(
            HandlerCall(((4, 1),), ("default",), False, size=4),
            Role.SUSPECT,
            77,
            ProcessNeeds("x.wait", "x.wait"),
            suspect=True,
        )
    ]
    assert (list(slots.running), len(slots.jobs.backlog), slots.jobs.by_queue()) == ([(2, 1)], 1, {"default": 3})
    slots.lending.handed_over((4, 1), [4])
    assert [entry.job_id for entry in board.read().entries if entry.phase is not Phase.RETURNED] == [2, 3]
    assert list(slots.running) == [(2, 1)], "the slot is lent until the call has ended"
    slots.lending.loan_ended((4, 1))
    assert list(slots.running) == [(2, 1), (3, 1)]


@dataclass
class Numbered:
    n: int = 0


@handler("x.batch", batch=1000, isolated=True)
def large_batches(items: Batch[Numbered]) -> None: ...


async def test_batches_that_wait_for_an_extra_worker_do_not_overflow_the_scoreboard() -> None:
    board = Scoreboard.create(10 + 400 + 1000)
    slots = executor(board, Returned(), slots=10, prefetch=None, hand_overs=HandOvers(lambda _: None))
    ids = itertools.count(1)

    while count := room(slots):
        slots.take([claimed(next(ids), "x.batch") for _ in range(count)])

    assert len(slots.jobs.all()) == board.entries
    board.close()


async def test_a_hand_over_that_is_confirmed_during_a_change_of_session_is_not_dropped_too(board: Scoreboard) -> None:
    slots = executor(board, Returned(), hand_overs=HandOvers(lambda _: None))
    slots.jobs.hand_overs.update_offer(Offer(quarantined=("x.wait",)))
    slots.take([claimed(1)])

    async def move(_: object) -> set[object]:
        slots.lending.handed_over((1, 1), [1])
        return set()

    results: Any = SimpleNamespace(all=list, drop=lambda _: set())
    await SessionRecovery(
        cast(Any, SimpleNamespace(move=move)), results, slots.jobs, slots.forget
    ).move_to_new_session()

    assert board.room == board.entries


@pytest.mark.parametrize("why", ["not taken", "drain", "pause"])
async def test_a_job_that_no_extra_worker_has_taken_is_released_once(board: Scoreboard, why: str) -> None:
    sink = Returned()
    slots = executor(board, sink, hand_overs=HandOvers(lambda _: None))
    slots.jobs.hand_overs.update_offer(Offer(quarantined=("x.wait",)))
    slots.take([claimed(1)])
    assert [run.key for run in slots.jobs.all()] == [(1, 1)]

    if why == "drain":
        slots.stop_starting()
    elif why == "pause":
        slots.release_queue("default")
    assert len(sink.runs) == (why != "not taken")
    slots.lending.handed_over((1, 1), [])

    assert (sink.events(), slots.jobs.all()) == ([(1, "released")], [])


async def test_a_suspect_that_arrives_in_a_stop_is_given_back(board: Scoreboard) -> None:
    sink = Returned()
    slots = executor(board, sink)
    await reserve(slots, empty=True)
    slots.stop_starting()
    slots.take_suspect(claimed(1, suspect=True))
    assert sink.events() == [(1, "released")]


async def test_a_job_for_which_there_is_no_thread_is_given_back_and_never_runs(
    board: Scoreboard, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A job that is recorded as failed must not stay queued for a thread.

    It would run beside its second run, and overwrite another job's entry on the scoreboard.
    """

    def refused(_: object) -> None:
        raise RuntimeError("can't start new thread")

    threads_ran.clear()
    sink = Returned()
    slots = executor(board, sink)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refused)
        slots.take([claimed(1, "x.thread"), claimed(2, "x.thread")])
        assert sink.events() == [(1, "released"), (2, "released")]
        assert not any(run.started for run in sink.runs), "neither counts as started"
        assert room(slots) == 0, "nothing is claimed for a moment"
    await wait_until_async(lambda: sink.made_room, 5)
    assert room(slots) > 0
    slots.take([claimed(3, "x.thread")])
    await wait_until_async(lambda: (3, "done") in sink.events(), 5)
    slots.take([claimed(4, "x.thread"), claimed(5, "x.thread")])
    await wait_until_async(lambda: len(sink.runs) == 5, 5)
    assert threads_ran in ([3, 4, 5], [3, 5, 4]), "the last two run side by side"


async def test_a_failed_start_never_calls_the_handler(board: Scoreboard, monkeypatch: pytest.MonkeyPatch) -> None:
    """An error after the call was handed to a thread would record the job as failed while it runs."""

    def refused(*_: object) -> None:
        raise OSError("no space left on device")

    threads_ran.clear()
    sink = Returned()
    slots = executor(board, sink)
    with monkeypatch.context() as patch:
        patch.setattr(RunMetrics, "started", refused)
        slots.take([claimed(1, "x.thread"), claimed(2, "x.short")])
    assert sink.events() == [(1, "failed"), (2, "failed")]
    slots.take([claimed(3, "x.thread")])
    await wait_until_async(lambda: (3, "done") in sink.events(), 5)
    assert threads_ran == [3]
    assert len(sink.runs) == 3


async def test_jobs_of_limited_queues_start_first_and_never_exceed_the_slots(board: Scoreboard) -> None:
    """Such a job holds a permit from its claim on, so it must not wait in a backlog."""
    back = Returned()
    slots = executor(board, back, slots=3)
    assert slots.room().max_from_limited_queues == 3
    slots.take([claimed(1, "x.wait"), claimed(2, "x.wait")])
    assert slots.room().max_from_limited_queues == 1
    slots.take(
        [claimed(number, "x.wait") for number in (3, 4, 5)] + [claimed(6, "x.wait", queue="few")], frozenset({"few"})
    )
    assert sorted(job_id for job_id, _ in slots.running) == [1, 2, 6]
    slots.release_queue("default")
    assert slots.room().max_from_limited_queues == 0, "what runs is long, as far as is known"
    slots.stop_starting()
    for run in list(slots.running.values()):
        run.stop("drain")
    await wait_until_async(lambda: not slots.running)


async def test_a_paused_queues_jobs_go_back_and_others_stay(board: Scoreboard) -> None:
    back = Returned()
    slots = executor(board, back, slots=1)
    slots.take(
        [claimed(1, "x.wait"), claimed(2, "x.wait", queue="q"), claimed(3, "x.wait"), claimed(4, "x.wait", queue="q")]
    )
    slots.release_queue("q")
    assert back.events() == [(2, "released"), (4, "released")]
    assert len(slots.jobs.backlog) == 1
    slots.stop_starting()
    for run in list(slots.running.values()):
        run.stop("drain")
    await wait_until_async(lambda: not slots.running)


async def test_short_jobs_are_claimed_in_large_batches_and_the_excess_goes_back_when_they_become_long(
    board: Scoreboard,
) -> None:
    sink = Returned()
    slots = executor(board, sink, prefetch=None)
    assert room(slots) == 4 + PREFETCH
    for number in range(40):
        slots.take([claimed(4 * number + n, "x.short") for n in range(4)])
        await wait_until_async(lambda: not slots.running)
    assert 4 + 2 * PREFETCH < room(slots) <= 4 + PREFETCH_SHORT
    sink.runs.clear()
    slots.take([claimed(1000 + n, "x.wait") for n in range(4 + PREFETCH_SHORT)])
    assert len(slots.jobs.backlog) == PREFETCH_SHORT
    # A few that were long: what waits beyond twice the usual number goes back, from the end of the line.
    for run in list(slots.running.values()):
        run.started -= 1.0
        run.stop("cancel")
    await wait_until_async(lambda: len(sink.runs) == 4)
    slots.tick()
    assert len(sink.runs) == 4, "so far it may only have waited for a processor"
    slots.tick()
    back = [job_id for job_id, event in sink.events() if event == "released"]
    assert len(slots.jobs.backlog) <= 2 * PREFETCH
    assert len(back) + len(slots.jobs.backlog) == PREFETCH_SHORT - 4
    assert min(back) > max(run.job.id for run in slots.jobs.all())
    slots.stop_starting()
    slots.interrupt()
    await wait_until_async(lambda: not slots.running)


async def test_an_explicit_prefetch_limits_the_backlog(board: Scoreboard) -> None:
    slots = executor(board, Returned(), prefetch=4)
    for number in range(40):
        slots.take([claimed(4 * number + n, "x.short") for n in range(4)])
        await wait_until_async(lambda: not slots.running)
    assert room(slots) == 4 + 4


gates = {1: threading.Event(), 2: threading.Event()}


@handler("x.until", steps=False)
def until(job: Job) -> None:
    """A plain handler that ignores requests to stop."""
    gates[job.token].wait(20)


async def test_the_second_run_of_a_job_is_held_until_it_ends(board: Scoreboard) -> None:
    """A worker runs a job beside its own first run, whose lease is lost. The second run must outlive the first."""
    sink = Returned()
    slots = executor(board, sink)
    slots.take([claimed(1, "x.until", token=1)])
    slots.forget(slots.jobs.all())  # its lease has expired, but its thread runs on
    slots.take([claimed(1, "x.until", token=2)])
    try:
        gates[1].set()
        await wait_until_async(lambda: sink.runs)
        assert [run.job.token for run in sink.runs] == [1]
        assert [run.job.token for run in slots.jobs.all()] == [2], "its handler still runs"
        assert slots.cancel(1, 1) is None
        assert slots.cancel(1, 2) is not None
    finally:
        gates[2].set()
        await wait_until_async(lambda: len(sink.runs) == 2)
    assert slots.running == {}


@pytest.mark.parametrize("kind", ["x.thread", "x.short"])
@pytest.mark.parametrize("failures", [1, 3])
async def test_a_run_whose_end_cannot_be_noted_comes_back(
    board: Scoreboard, monkeypatch: pytest.MonkeyPatch, kind: str, failures: int
) -> None:
    """If a write to the scoreboard fails for lack of memory, the job must still end and free its slot."""
    real, asked = Scoreboard.note_returned, []

    def short_of_memory(self: Scoreboard, *told: Any) -> None:
        asked.append(told)
        if len(asked) <= failures:
            raise MemoryError
        real(self, *told)

    monkeypatch.setattr(Scoreboard, "note_returned", short_of_memory)
    sink = Returned()
    slots = executor(board, sink)
    slots.take([claimed(1, kind)])
    await wait_until_async(lambda: sink.runs, what="it comes back")
    assert sink.events() == [(1, "done")]
    assert slots.running == {}


async def test_a_backlog_that_is_given_back_without_memory_comes_back_whole(
    board: Scoreboard, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_memory(*_: Any) -> None:
        raise MemoryError

    sink = Returned()
    slots = executor(board, sink, slots=1)
    slots.take([claimed(1), claimed(2), claimed(3)])
    monkeypatch.setattr(Scoreboard, "note_returned", no_memory)
    slots.stop_starting()
    assert sink.events() == [(2, "released"), (3, "released")]


def plainly(fn: Callable[..., Any]) -> Callable[..., Any]:
    """A decorator that does not know of `async def`."""

    @functools.wraps(fn)
    def call(*args: Any, **kwargs: Any) -> Any:
        return fn(*args, **kwargs)

    return call


@handler("x.decorated")
@plainly
async def decorated(job: Job) -> None:
    await asyncio.sleep(0)
    threads_ran.append(job.id)


@handler("x.decorated_long", timeout=0.1)
@plainly
async def decorated_long() -> None:
    await asyncio.sleep(60)


async def test_an_async_handler_behind_a_plain_decorator_runs_to_its_end(board: Scoreboard) -> None:
    """If the returned value were discarded, the job would be recorded as done without having run."""
    sink = Returned()
    slots = executor(board, sink)
    slots.take([claimed(41, "x.decorated"), claimed(42, "x.decorated_long")])
    await wait_until_async(lambda: len(sink.runs) == 2, 5)
    ended = {run.job.id: run.outcome for run in sink.runs}
    assert 41 in threads_ran
    assert ended[41] is not None
    assert ended[41].event == "done"
    assert ended[42] is not None
    assert (ended[42].event, ended[42].reason) == ("failed", "timeout"), "it hears of its timeout"
    assert slots.running == {}


@handler("x.patient", kill_after=40)
async def patient() -> None:
    await asyncio.sleep(60)


@pytest.mark.parametrize(("kind", "grace_s"), [("x.wait", 7.0), ("x.patient", 40.0)])
async def test_the_kill_delay_comes_from_the_handler_or_the_service(
    board: Scoreboard, kind: str, grace_s: float
) -> None:
    slots = executor(board, Returned(), kill_after_s=7.0)
    slots.take([claimed(1, kind, timeout_s=10)])
    [entry] = board.read().entries
    assert entry.deadline_ns - entry.started_ns == pytest.approx((10 + grace_s) * 1e9, abs=1e9)


async def test_jobs_that_the_parent_has_withdrawn_do_not_start(board: Scoreboard) -> None:
    """The parent takes back the jobs that a blocked worker has not started. The worker finds out when it resumes."""
    sink = Returned()
    slots = executor(board, sink, slots=1)
    slots.take([claimed(1, "x.short"), claimed(2, "x.short"), claimed(3, "x.short")])
    second = next(entry for entry in board.read().entries if entry.job_id == 2)
    board.withdraw(second.index)
    await wait_until_async(lambda: len(sink.runs) == 3)
    assert sink.events() == [(1, "done"), (2, "released"), (3, "done")]


async def test_jobs_of_a_voided_claim_do_not_start(board: Scoreboard) -> None:
    sink = Returned()
    slots = executor(board, sink)
    asked = time.monotonic()
    board.withdraw_claims()
    slots.take([claimed(1, "x.short")], claim_sent=asked)
    assert sink.events() == [(1, "released")]
    slots.take([claimed(2, "x.short")], claim_sent=time.monotonic())
    await wait_until_async(lambda: sink.events()[1:] == [(2, "done")])


# -- jobs of one call ----------------------------------------------------------------------


@handler("x.together_plain", batch=3)
def together_plain(items: Batch[Item]) -> list[object]:
    calls.append([item.what for item in items])
    return [ValueError("bad") if item.what == "bad" else None for item in items]


def item(job_id: int, what: str, kind: str = "x.together", **changed: Any) -> ClaimedJob:
    return claimed(job_id, kind, payload=json.dumps({"what": what}), **changed)


@pytest.mark.parametrize("kind", ["x.together", "x.together_plain"])
async def test_waiting_jobs_of_a_batch_handler_share_a_slot_and_end_on_their_own(board: Scoreboard, kind: str) -> None:
    calls.clear()
    sink = Returned()
    slots = executor(board, sink, slots=1)
    first = [item(1, "a", kind), claimed(2, "x.short"), item(3, "bad", kind), claimed(4, kind, payload='{"what": 1}')]
    slots.take([*first, item(5, "b", kind), item(6, "c", kind, timeout_s=60.0)])
    assert (slots.jobs.slots_used, len(slots.running)) == (1, 3)
    await wait_until_async(lambda: len(sink.runs) == 6)
    assert calls == [["a", "bad"], ["b"], ["c"]]  # one did not fit, and the last one has another timeout
    ends = {1: "done", 2: "done", 3: "failed", 4: "dead", 5: "done", 6: "done"}
    assert dict(sink.events()) == ends
    assert (slots.running, slots.jobs.slots_used) == ({}, 0)
    assert {entry.event for entry in board.read().entries} == {"done", "failed", "dead"}


@handler("x.loses", batch=3)
async def loses(items: Batch[Item]) -> None:
    raise LeaseLost(int(items[0].what))


@pytest.mark.parametrize(("of_job", "event"), [(1, "interrupted"), (2, "interrupted"), (7, "failed")])
async def test_only_a_lost_lease_of_the_call_itself_costs_no_attempt(board, of_job, event) -> None:
    """A handler that uses the `Job` of an earlier run would be claimed again at once, for ever."""
    sink = Returned()
    executor(board, sink, slots=1).take([item(n, str(of_job), "x.loses") for n in (1, 2)])
    await wait_until_async(lambda: len(sink.runs) == 2)
    assert sorted(sink.events()) == [(1, event), (2, event)]


@handler("x.of_tenant", batch=10)
def of_tenant(items: Batch[Item]) -> None:
    [child] = with_inherited_headers([NewJob("child")])
    calls.append([json.loads(child.headers_json).get("tenant"), *(item.what for item in items)])


async def test_only_jobs_with_equal_inherited_headers_share_a_call_and_it_hands_them_on(board: Scoreboard) -> None:
    def of(job_id: int, tenant: str | None) -> ClaimedJob:
        headers = {"private": job_id} | ({"tenant": tenant, "supervisor-inherited": ["tenant"]} if tenant else {})
        return item(job_id, str(job_id), "x.of_tenant", headers=json.dumps(headers))

    calls.clear()
    sink = Returned()
    executor(board, sink, slots=1).take([of(n, name) for n, name in enumerate(["acme", "globex", None] * 2, 1)])
    await wait_until_async(lambda: len(sink.runs) == 6)
    assert calls == [["acme", "1", "4"], ["globex", "2", "5"], [None, "3", "6"]]


@handler("x.by_tenant", batch=10, batch_by="tenant")
def by_tenant(items: Batch[Item]) -> None:
    [child] = with_inherited_headers([NewJob("child")])
    headers = json.loads(child.headers_json)
    calls.append([headers.get("tenant"), headers.get("request"), *(item.what for item in items)])


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        (  # children get what all jobs of the call have, and never the request of one of them
            [{"tenant": one, "request": request} for one, request in ("a1", "b2", "a3", "b2")],
            [["a", None, "1", "3"], ["b", "2", "2", "4"]],
        ),
        (  # a misspelled name mixes no tenants
            [{"customer": one} for one in "aba"],
            [[None, None, "1", "3"], [None, None, "2"]],
        ),
        (
            [{"tenant": one, "supervisor-inherited": []} for one in "aba"],
            [["a", None, "1", "3"], ["b", None, "2"]],
        ),
    ],
    ids=["requests differ", "header is missing", "header is not inherited"],
)
async def test_batch_by_names_the_headers_that_must_be_equal(
    board: Scoreboard, headers: list[dict[str, Any]], expected: list[list[str | None]]
) -> None:
    calls.clear()
    sink = Returned()
    stored = [json.dumps({"supervisor-inherited": list(one), **one}) for one in headers]
    executor(board, sink, slots=1).take(
        [item(n, str(n), "x.by_tenant", headers=one) for n, one in enumerate(stored, 1)]
    )
    await wait_until_async(lambda: len(sink.runs) == len(headers))
    assert calls == expected


@pytest.mark.parametrize("listed", [{}, {"request": "r", "supervisor-inherited": ["request"]}], ids=["no", "other"])
@pytest.mark.parametrize(("has_hook", "expected"), [(True, [["1", "3"], ["2"], ["4"]]), (False, [[*"1234"]])])
async def test_with_an_enqueue_hook_also_headers_that_are_not_inherited_keep_jobs_apart(
    board: Scoreboard, listed: dict[str, Any], has_hook: bool, expected: list[list[str]]
) -> None:
    """SQL, or a process whose hook did not name the tenant, has given the header."""
    calls.clear()
    sink, before = Returned(), list(hooks().enqueues)
    given = [{"tenant": "a"}, {"tenant": "b"}, {"tenant": "a", "tracestate": "x", "supervisor-result-wanted": True}, {}]
    try:
        if has_hook:
            on_enqueue(lambda: None)
        executor(board, sink, slots=1).take(
            [item(n, str(n), "x.of_tenant", headers=json.dumps(one | listed)) for n, one in enumerate(given, 1)]
        )
        await wait_until_async(lambda: len(sink.runs) == 4)
    finally:
        hooks().enqueues[:] = before
    assert [call[1:] for call in calls] == expected


@handler("x.parent")
def parent(what: str) -> None:
    [child] = with_inherited_headers([NewJob("child")])
    calls.append([json.loads(child.headers_json).get("tenant"), what])


@handler("x.async_parent")
async def async_parent(what: str) -> None:
    parent.fn(what=what)


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        *((kind, [["a", "1"], ["b", "2"]]) for kind in ("x.parent", "x.async_parent", "x.of_tenant")),
        ("x.by_tenant", [["a", None, "1"], ["b", "2", "2"]]),
    ],
)
async def test_a_header_that_the_hook_names_is_inherited_from_a_job_of_cron_or_sql(
    board: Scoreboard, kind: str, expected: list[list[str | None]]
) -> None:
    calls.clear()
    sink, before = Returned(), list(hooks().enqueues)
    given = [{"tenant": "a", "schedule": "nightly"}, {"tenant": "b", "request": "2"}]
    try:
        on_enqueue(lambda: {"tenant": None, "request": None})
        executor(board, sink, slots=1).take(
            [item(n, str(n), kind, headers=json.dumps(one)) for n, one in enumerate(given, 1)]
        )
        await wait_until_async(lambda: len(sink.runs) == 2)
    finally:
        hooks().enqueues[:] = before
    assert calls == expected


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ({"batch_by": "tenant"}, "needs batch"),
        *(({"batch": 2, "batch_by": one}, "of a header") for one in ("", [1], 1, "tenant,request", ["a", "b, c"])),
    ],
)
def test_a_batch_by_that_cannot_work_is_refused(options: dict[str, Any], why: str) -> None:
    with pytest.raises(InvalidHandler, match=f"batch_by.*{why}"):
        handler("x.refused", **options)(by_tenant.fn)


async def test_an_error_or_invalid_result_of_a_batch_handler_applies_to_all_its_jobs(board: Scoreboard) -> None:
    sink = Returned()
    slots = executor(board, sink)
    slots.take([item(1, "raise"), item(2, "a"), item(3, "later")])
    await wait_until_async(lambda: len(sink.runs) == 3)
    assert dict(sink.events()) == {1: "failed", 2: "failed", 3: "failed"}
    slots.take([item(4, "later"), item(5, "a")])
    await wait_until_async(lambda: len(sink.runs) == 5)
    assert dict(sink.events()[3:]) == {4: "snoozed", 5: "done"}


async def test_a_stop_of_one_job_leaves_its_call_alone_and_a_stop_of_all_ends_it(board: Scoreboard) -> None:
    sink = Returned()
    slots = executor(board, sink)
    slots.take([item(1, "wait"), item(2, "a"), item(3, "b")])
    await wait_until_async(lambda: calls and "wait" in calls[-1])
    assert slots.cancel(2, 1) is slots.running[2, 1]
    await asyncio.sleep(0.05)
    assert sink.runs == []
    assert [run.context is not None and run.context.cancelled for run in slots.running.values()] == [False, True, False]
    slots.interrupt()
    await wait_until_async(lambda: len(sink.runs) == 3)
    assert dict(sink.events()) == {1: "interrupted", 2: "failed", 3: "interrupted"}


async def test_a_worker_claims_more_jobs_when_they_run_in_batches(board: Scoreboard) -> None:
    sink = Returned()
    slots = executor(board, sink, slots=2, prefetch=4)
    assert room(slots) == 6
    slots.take([item(1, "a")])
    await wait_until_async(lambda: len(sink.runs) == 1)
    assert room(slots) == 6, "a single job promises no more"
    slots.take([item(job_id, "wait") for job_id in (2, 3, 4)])
    assert (room(slots), slots.room().startable_now) == (3, 3)  # a full call for the free slot, and none for later
    slots.take([item(5, "wait"), item(6, "a")])
    assert slots.room() is None
    slots.take([claimed(7, "x.short")])
    for run in list(slots.running.values()):
        run.stop("drain")
    await wait_until_async(lambda: len(sink.runs) == 7)
    assert room(slots) > 3


async def test_a_call_for_which_there_is_no_thread_gives_back_all_its_jobs(
    board: Scoreboard, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls.clear()
    sink = Returned()
    slots = executor(board, sink)
    with monkeypatch.context() as patch:

        def no_memory(*_: object) -> None:
            raise MemoryError

        patch.setattr(slots.calls.threads, "submit", no_memory)
        slots.take([item(job_id, "a", "x.together_plain") for job_id in (1, 2, 3)])
    assert dict(sink.events()) == {1: "released", 2: "released", 3: "released"}
    assert (slots.running, slots.jobs.slots_used, calls) == ({}, 0, [])


@pytest.mark.parametrize("own", [700, 3000, 0])
async def test_large_claims_leave_garbage_collection_to_the_applications_threshold(board, own):
    """Only the application's threshold decides: 700 objects are too few for this claim."""
    sink, before = Returned(), gc.get_threshold()
    slots = executor(board, sink)
    jobs = [claimed(n, "x.short") for n in range(1000)]
    try:
        gc.set_threshold(own)
        gc.collect()
        collections = gc.get_stats()
        slots.take(jobs)
        assert (gc.get_stats() == collections) == (own != 700)
        assert gc.get_threshold()[0] == own
        await wait_until_async(lambda: len(sink.runs) == len(jobs))
        slots.tick()
        assert gc.get_threshold() == (own, *before[1:])
    finally:
        gc.set_threshold(*before)

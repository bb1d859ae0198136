"""Readers of a stream end with the chunks of the stored steps, whatever tries there were."""

import asyncio
import re
import threading
from contextlib import suppress
from typing import Annotated

import fastapi
import httpx
import pytest
from fastapi.responses import StreamingResponse
from pydantic_ai import Agent, ModelResponse, ModelRetry
from pydantic_ai.capabilities import ModelFallback
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from supervisor import (
    Cancel,
    Chunk,
    Job,
    PartKept,
    Results,
    StreamEnd,
    TakenBack,
    delete_jobs,
    enqueue,
    event_response,
    handler,
    server_sent_events,
    stream_of,
    workflow,
)  # fmt: skip
from supervisor.core.db.queries.streams import StreamChange
from supervisor.core.model.streams import MAX_CHUNK_BYTES
from supervisor.core.runtime import encryption
from supervisor.errors import CannotWait, InvalidJob, JobUnknown, StreamGone
from supervisor.pydantic_ai import JobDurability, run_agent
from supervisor.testing import survives
from tests.support.pages import examples
from tests.support.queue import pruning
from tests.support.streams import Screen, Writer, chunks
from tests.workflows.stage import DAY, db, key, shared_dbs, stage

__all__ = ["db", "key", "shared_dbs", "stage"]


def text(stage, name="main"):
    return Screen(stage.conn, stage.id, name).read()


def say(job, words, name="main"):
    out = job.stream(name)
    for letter in words:
        out.write(letter)
    if words.endswith("!"):
        raise ValueError(words)
    return words


@pytest.mark.parametrize("end", ["crashed", "failed", "interrupted", "dead"])
def test_the_end_of_a_run_retracts_exactly_the_unrecorded_attempts(db, end):
    run = Writer(db)
    run.write(*chunks(1, "stored", "a"), *chunks(2, "lost", "XY"), *chunks(1, "stored", "b", 1))
    run.done("stored")
    screen = Screen(db.connect(), run.id)
    assert screen.read() == "aXYb"
    run.holder.settle([run.job], end)
    assert screen.read() == "ab"
    assert screen.events[4:] == [PartKept(5, 1), TakenBack(6, 2), *[StreamEnd(6, "dead")] * (end == "dead")]
    assert run.write(*chunks(2, "lost", "Z", 2)) is None, "the run has lost its job"
    late = Screen(db.connect(), run.id)
    assert (late.read(), [type(one) for one in late.events[:3]]) == ("ab", [Chunk, Chunk, PartKept])


def test_a_write_whose_answer_was_lost_can_be_sent_again_with_more(db):
    run = Writer(db)
    first = [*chunks(1, "s", "XY"), StreamChange("taken_back", 1), *chunks(2, "s", "ab")]
    screen = Screen(db.connect(), run.id)
    for changes in (first[:1], first, [*first, *chunks(2, "s", "c", 2)]):
        assert run.write(*changes)
        screen.read()
    assert [getattr(one, "value", None) for one in screen.events] == ["X", None, "a", "b", "c"]


def test_a_long_stream_is_read_whole(db):
    run = Writer(db)
    run.write(*chunks(1, "s", "ab" * 700))
    run.done("s")
    run.holder.settle([run.job], "done")
    *events, kept, end = stream_of(db.connect(), run.id)
    assert ("".join(one.value for one in events), kept, end) == ("ab" * 700, PartKept(1401, 1), StreamEnd(1401, "done"))


@pytest.mark.parametrize("plain", [False, True])
def test_only_the_output_of_the_successful_attempt_stays(stage, plain):
    tries = iter(["no!", "nor this!", "nope!", "yes"])

    async def awaits(job: Job) -> None:
        await job.step("first", say, job, "1 ")
        with suppress(ValueError):
            await job.step("caught", say, job, "oops!")
        await job.step("tried", lambda: say(job, next(tries)), attempts=2, backoff=lambda _: 0)
        await job.step("other", say, job, "apart", "other")

    def blocks(job: Job) -> None:
        job.step("first", say, job, "1 ")
        with suppress(ValueError):
            job.step("caught", say, job, "oops!")
        job.step("tried", lambda: say(job, next(tries)), attempts=2, backoff=lambda _: 0)
        job.step("other", say, job, "apart", "other")

    assert stage.play(blocks if plain else awaits).events == ["failed", "done"]
    assert (text(stage), text(stage, "other"), text(stage, "unused")) == ("1 yes", "apart", "")


def test_a_cancelled_step_is_retracted_even_if_its_thread_finishes_it(stage):
    async def run(job: Job) -> None:
        begun, go_on = asyncio.Semaphore(0), threading.Event()
        loop = asyncio.get_running_loop()

        async def hangs():
            say(job, "cut")
            begun.release()
            await asyncio.Event().wait()

        def finishes():
            say(job, "who")
            loop.call_soon_threadsafe(begun.release)
            go_on.wait()
            say(job, "le")

        branches = [job.spawn(one.__name__, job.step, one.__name__, one) for one in (hangs, finishes)]
        for _ in branches:
            await begun.acquire()
        for branch in branches:
            branch.cancel()
        await job.wait_all(branches, return_exceptions=True)
        go_on.set()
        await job.step("instead", say, job, "whole")

    assert stage.play(run).status == "done"
    assert text(stage) == "whole"


def test_a_cancelled_step_shows_its_text_again_when_a_retry_takes_its_value(stage):
    async def run(job: Job) -> None:
        begun, go_on, loop = asyncio.Event(), threading.Event(), asyncio.get_running_loop()

        def finishes():
            say(job, "who")
            job.stream("other").write("aside")
            loop.call_soon_threadsafe(begun.set)
            go_on.wait()
            say(job, "le")

        async def fails_once():
            if job.attempt == 1:
                await begun.wait()
                raise ValueError

        writing = job.spawn("finishes", job.step, "finishes", finishes)
        try:
            await job.step("fails", fails_once)
            await writing
        except ValueError:
            writing.cancel()
            await job.wait_all([writing], return_exceptions=True)
            raise
        finally:
            go_on.set()

    screen = Screen(stage.conn, stage.start(run).id)
    assert screen.read() == ""
    stage.finish()
    assert (stage.status, screen.read(), text(stage), text(stage, "other")) == ("done", "whole", "whole", "aside")
    assert isinstance(screen.events[-2], PartKept)


def test_a_task_left_by_a_failed_attempt_cannot_write_into_the_next(stage):
    async def run(job: Job) -> list[str]:
        left, second = [], asyncio.Event()

        async def late(out):
            await second.wait()
            (out or job.stream()).write("stale")

        async def write() -> list[str]:
            if not left:
                left.extend(asyncio.create_task(late(out)) for out in (job.stream(), None))
                raise ValueError
            say(job, "fresh")
            second.set()
            return [str(one) for one in await asyncio.gather(*left, return_exceptions=True)]

        return await job.step("write", write, attempts=2, backoff=lambda _: 0)

    assert [one.startswith("this attempt of step 'write' has finished") for one in stage.play(run).result] == [
        True,
        True,
    ]
    assert text(stage) == "fresh"


def test_a_stream_goes_on_after_a_restart_and_a_retry_from_a_step_takes_back_from_there(stage):
    async def run(job: Job, again: bool = False) -> None:
        await job.step("one", say, job, "c" if again else "a")
        await job.step("two", say, job, f"d{job.token}" if again else "b")
        if not again:
            job.restart(again=True)
        if job.token == 2:
            raise Cancel("once")

    screen = Screen(stage.conn, stage.play(run).id)
    assert (screen.read(), screen.events[-1].status) == ("abcd2", "dead")
    stage.retry(from_step="two")
    assert (screen.read(), screen.events[-1].status) == ("abcd3", "done")


def test_a_job_that_replaces_a_restarted_one_takes_back_its_text(stage):
    async def run(job: Job, word: str | None) -> None:
        if word is not None:
            await job.step("say", say, job, word)
            await job.restart(word=None)
        await job.wait_for("end")

    screen = Screen(stage.conn, stage.play(run, {"word": "old"}, unique_key="k").id)
    assert screen.read() == "old"
    enqueue(stage.conn, stage._column("kind"), {"word": "new"}, unique_key="k", on_conflict="replace")
    stage.go()
    assert screen.read() == "new"


def test_the_text_is_the_same_after_each_death(stage):
    @handler("streams.survives")
    async def run(job: Job, again: bool = False) -> None:
        await job.step("one", say, job, "ab")
        await job.wait_all([job.spawn(name, job.step, name, say, job, "cc") for name in ("two", "three")])
        if not again:
            job.restart(again=True)

    def shown():
        [(job,)] = stage.conn.execute("select max(id) from supervisor.jobs")
        assert Screen(stage.conn, job).read() == "abcccc" * 2

    assert "after the call of 'one', before that is stored" in survives(stage.conn, run, state=shown)


async def outside(job: Job) -> None:
    job.stream()


async def too_large(job: Job) -> None:
    await job.step("s", lambda: job.stream().write("x" * MAX_CHUNK_BYTES))


async def no_json(job: Job) -> None:
    await job.step("s", lambda: job.stream().write(object()))


async def too_many(job: Job) -> None:
    await job.step("s", say, job, "x" * 400)


async def without_a_name(job: Job) -> None:
    await job.step("s", say, job, "x", "")


@pytest.mark.parametrize(
    ("run", "said"),
    [
        (outside, "call job.stream() in the function of a job.step"),
        (too_large, "the limit is 65536"),
        (no_json, "a chunk"),
        (too_many, "more than 1000 bytes"),
        (without_a_name, "the name of a stream"),
    ],
)
def test_an_invalid_chunk_ends_the_job_and_shows_nothing(stage, monkeypatch, run, said):
    monkeypatch.setattr("supervisor.workflows.calls.stream.MAX_TRY_BYTES", 1000)
    assert said in stage.play(run).error("step")
    assert text(stage) == ""


async def hello(job: Job) -> None:
    await job.step("say", lambda: [job.stream().write(one) for one in ("a\n\n\0é", {"n": 1})])


def test_server_sent_events_go_on_behind_the_last_id(stage):
    stage.play(hello)
    assert "".join(server_sent_events(stage.conn, stage.id)).startswith(
        'id: 1\nevent: chunk\ndata: {"offset": 1, "part": 1, "value": "a\\n\\n\\u0000\\u00e9"}\n\nid: 2\n'
    )
    assert "".join(server_sent_events(stage.conn, stage.id, last_event_id="2")) == (
        'id: 3\nevent: kept\ndata: {"offset": 3, "part": 1}\n\n'
        'id: 3\nevent: end\ndata: {"offset": 3, "status": "done"}\n\n'
    )
    for bad in ("x", "-1", "4"):
        with pytest.raises(InvalidJob):
            list(server_sent_events(stage.conn, stage.id, last_event_id=bad))
    ahead = server_sent_events(stage.conn, stage.id, last_event_id="4")  # without `end`, a browser would ask for ever
    assert next(ahead) == 'id: 4\nevent: end\ndata: {"offset": 4, "status": "gone"}\n\n'


async def test_the_route_in_the_manual_answers_a_browser_that_connects_again(db):
    run = Writer(db)
    run.write(*chunks(1, "s", "ab"))
    run.holder.settle([run.job], "dead")
    [route] = examples("streams.md", __file__)
    app = fastapi.FastAPI()
    async with Results(db.conninfo) as results, httpx.AsyncClient(transport=httpx.ASGITransport(app)) as client:
        names = {"Annotated": Annotated, "Header": fastapi.Header, "StreamingResponse": StreamingResponse}
        exec(route.code, {**names, "app": app, "results": results, "event_response": event_response})
        answer = await client.get(f"http://app/jobs/{run.id}/text", headers={"Last-Event-ID": "1"})
    assert answer.headers["content-type"].startswith("text/event-stream")
    assert re.findall("event: (.*)", answer.text) == ["taken_back", "end"]


async def test_the_response_stops_a_browser_from_reconnecting_if_nothing_is_left(db):
    conn = db.connect()
    reading = server_sent_events(db.conninfo, 2**40)
    unknown = 'id: 0\nevent: end\ndata: {"offset": 0, "status": "unknown"}\n\n'
    assert [text async for text in reading] == list(server_sent_events(conn, 2**40)) == [unknown]


def test_a_quiet_response_gets_comments(db, monkeypatch):
    monkeypatch.setattr("supervisor.core.client.streams._KEEP_ALIVE_S", 0.01)
    conn = db.connect()
    assert next(server_sent_events(conn, enqueue(conn, "k"))) == ":\n\n"


def test_the_error_explains_why_a_stream_cannot_be_read(stage):
    with pytest.raises(JobUnknown):
        list(stream_of(stage.conn, 2**40))
    with pytest.raises(CannotWait, match="transaction"):
        list(stream_of(stage.conn, enqueue(stage.conn, "k", in_=DAY)))


@pytest.mark.parametrize("how", ["expired", "deleted", "dead letter pruned"])
def test_a_stream_that_is_removed_is_not_taken_for_an_empty_one(stage, how):
    async def run(job: Job) -> None:
        await hello(job)
        if how == "dead letter pruned":
            raise Cancel("no")

    def prune():
        while stage.conn.execute(pruning(done_days=9, limit=1)).fetchone()[0]:
            pass
        rows = "select (select count(*) from supervisor.stream_event) + (select count(*) from supervisor.stream_part)"
        return stage.conn.execute(rows).fetchone()[0]

    stage.play(run)
    assert prune() == 4
    if how == "deleted":
        delete_jobs(stage.conn, [stage.id])
    for table, column in (("stream_part", "expires_at"), ("history", "finished_at"), ("dead_letter", "finished_at")):
        stage.conn.execute(f"update supervisor.{table} set {column} = {column} - interval '25 hours'")
    assert prune() == 0
    with pytest.raises(JobUnknown if how == "dead letter pruned" else StreamGone):
        list(stream_of(stage.conn, stage.id))
    [end] = server_sent_events(stage.conn, stage.id)
    assert f'"status": "{"unknown" if how == "dead letter pruned" else "gone"}"' in end


def test_a_stream_stays_while_its_job_waits_and_after_a_last_round_without_steps(stage):
    async def run(job: Job, again: bool = False) -> None:
        if not again:
            await job.step("say", say, job, "old")
            await job.wait_for("go")
            job.restart(again=True)

    def a_day_later():
        stage.conn.execute("update supervisor.stream_part set expires_at = now() - interval '1 s'")
        stage.conn.execute(pruning(done_days=9))
        return text(stage)

    stage.start(run)
    assert a_day_later() == "old"
    stage.signal("go").done()
    assert a_day_later() == "old"


def test_chunks_are_encrypted(stage, key):
    stage.play(hello)
    stored = stage.conn.execute("select value::text from supervisor.stream_event where what = 'chunk'").fetchall()
    assert [one.startswith(encryption.START) for (one,) in stored] == [True, True]
    assert [one.value for one in list(stream_of(stage.conn, stage.id))[:2]] == ["a\n\n\0é", {"n": 1}]


# ---- agents


def answering(*answers):
    """A model that streams these answers in turn. One that ends in ! breaks off."""
    left = iter(answers)

    async def stream(messages, info):
        answer = next(left)
        for word in answer.split():
            yield {0: DeltaToolCall(word[1:], "{}")} if word.startswith("@") else f"{word} "
        if answer.endswith("!"):
            raise ConnectionResetError

    return FunctionModel(stream_function=stream)


async def by_run(agent):
    return (await agent.run("?")).output


async def by_stream(agent):
    async with agent.run_stream("?") as result:
        return await result.get_output()


def streamed(stage, agent, way=by_run):
    async def run(job: Job) -> str:
        answer = await run_agent(job, way(agent), stream="main")
        await job.sleep("a later run writes nothing", 60)
        return answer

    return stage.play(run, declare=workflow).result, text(stage)


@pytest.mark.parametrize("way", [by_run, by_stream])
def test_an_answer_that_breaks_off_is_retracted(stage, way):
    agent = Agent(answering("half of!", "all of it"), name="a", capabilities=[JobDurability()])
    assert streamed(stage, agent, way) == ("all of it ", "all of it ")


def test_the_text_before_a_tool_stays_and_the_agents_own_handler_gets_its_events(stage):
    seen = []

    async def own(ctx, events):
        seen.append(await anext(events))

    model = answering("I look. @look", "It is there.")
    agent = Agent(model, name="a", capabilities=[JobDurability(event_stream_handler=own)])
    agent.tool_plain(name="look")(lambda: "found")
    assert streamed(stage, agent) == ("It is there. ", "I look. It is there. ")
    assert seen[0].part.content == "I "


def test_an_answer_that_a_validator_rejects_is_retracted(stage):
    agent = Agent(answering("bad one", "bad two", "good"), name="a", retries=2, capabilities=[JobDurability()])

    @agent.output_validator
    def check(answer: str) -> str:
        if "bad" in answer:
            raise ModelRetry("again")
        return answer

    assert streamed(stage, agent) == ("good ", "good ")


def test_an_answer_that_a_fallback_replaces_is_retracted(stage):
    def is_bad(response: ModelResponse) -> bool:
        return "bad" in response.text

    spare = answering("good")
    more = [ModelFallback(spare, fallback_on=is_bad), JobDurability(models={"spare": spare})]
    assert streamed(stage, Agent(answering("bad one"), name="a", capabilities=more)) == ("good ", "good ")

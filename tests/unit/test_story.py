"""A job's story is built from its row. It is in order, and it marks what is unknown."""

from datetime import UTC, datetime
from typing import Any

import pytest

from supervisor.story import steps_of, tell
from tests.unit.stories import NOON, at, entry, of_handler, row, told


def test_a_job_that_waits() -> None:
    assert told(tell(row(), NOON)) == [(0, "enqueued")]
    story = tell(row(run_at=at(3600)), at(10))
    assert told(story) == [(0, "enqueued"), (3600, "due")]
    assert [step.to_come for step in story.steps] == [False, True]
    assert story.steps[1].after_s == 3600
    assert story.unknown == ()


def test_a_job_that_runs() -> None:
    running = row(
        status="running",
        claims=1,
        attempts=1,
        started_at=at(2),
        locked_by="shop/1",
        locked_until=at(30),
        run_at=at(1.5),
    )
    story = tell(running, at(5))
    assert told(story) == [(0, "enqueued"), (1.5, "due"), (2, "started"), (30, "lease")]
    assert "attempt 1 of 3" in story.steps[2].text
    assert "shop/1" in story.steps[2].text
    assert story.steps[3].to_come


def test_a_job_with_earlier_attempts() -> None:
    """Failed, crashed, moved and put back by operators, and done at last: each with its time and its length."""
    errors = [
        entry(1, "failed", attempt=1, claims=1, error="ValueError: no\nTraceback ..."),
        entry(4, "crashed", attempt=2, claims=2, error="its worker died while running it: killed by SIGKILL"),
        entry(9, "dead", attempt=2, claims=3, error="Cancel: enough"),
        entry(60, "retried", by="alice", status="dead", attempt=2, claims=3),
        entry(61, "rescheduled", by="alice", was=at(60).isoformat(), to=at(90).isoformat()),
    ]
    done = row(status="done", claims=4, attempts=1, run_at=at(90), started_at=at(91), finished_at=at(95), errors=errors)
    story = tell(done, at(100))
    assert told(story) == [
        (0, "enqueued"),
        (1, "failed"),
        (4, "crashed"),
        (9, "dead"),
        (60, "retried"),
        (61, "rescheduled"),
        (90, "due"),
        (91, "started"),
        (95, "done"),
    ]
    assert [step.after_s for step in story.steps] == [None, 1, 3, 5, 51, 1, 29, 1, 4]
    assert story.steps[1].error == "ValueError: no\nTraceback ..."
    assert story.steps[3].text == "attempt 2 failed, and its handler reported that a retry cannot help"
    invalid = tell(row(errors=[entry(9, "dead", attempt=1, error="InvalidStep: no")]), at(10))
    assert invalid.steps[1].text == "attempt 1 failed with an error that is not retried automatically"
    assert [step.by for step in story.steps if step.by] == ["alice", "alice"]
    assert "alice" in story.steps[4].text
    assert "after 4.0 s" in story.steps[-1].text
    assert not any("Not shown" in sentence for sentence in story.unknown)
    assert any("only for the last run" in sentence for sentence in story.unknown)


@pytest.mark.parametrize(
    ("reason", "words"),
    [
        ("attempts", "all of its 3 attempts"),
        ("crashes", "3 workers crashed"),
        ("payload", "is not valid"),
        ("unknown_kind", "no worker"),
        ("something new", "something new"),
    ],
)
def test_a_dead_job_shows_its_cause(reason: str, words: str) -> None:
    story = tell(row(status="dead", reason=reason, finished_at=at(9), claims=0), at(10))
    assert words in story.steps[-1].text


def test_claims_without_an_entry_are_counted() -> None:
    """Released and snoozed runs; and entries beyond the last ten."""
    story = tell(row(claims=3, errors=[entry(1, "failed", attempt=1, claims=2, error="x")]), at(5))
    assert "Not shown: 2 of the job's 3 runs" in story.unknown[0]
    assert "last 10" not in story.unknown[0]
    many = [entry(n, "failed", attempt=n, claims=n, error="x") for n in range(31, 41)]
    story = tell(row(claims=40, errors=many), at(50))
    assert "Not shown: 30 of the job's 40 runs" in story.unknown[0]
    assert "the last 10" in story.unknown[0]
    assert "5000000 of the job's 5000000 runs" in tell(row(claims=5_000_000), at(5)).unknown[0]


def test_entries_that_something_else_has_written_break_nothing() -> None:
    odd: list[Any] = [
        {},
        "text",
        None,
        {"at": "yesterday", "event": "failed", "attempt": "{boom}", "claims": "x", "error": 7},
        {"at": "2026-06-01", "event": "{by}", "by": {"a": 1}},
        {"at": 5, "event": None, "error": ["x"]},
    ]
    story = tell(row(errors=odd, claims=2), at(5))
    assert len(story.steps) == 5
    assert story.document()["steps"]
    assert tell(row(errors=None), at(5)).steps


@pytest.mark.parametrize(
    ("step", "state", "line", "sentence"),
    [
        (of_handler("a", "done", value='{"b":\n1}', failures=1), "done", '{"b": 1}', "a: done after 2.0 s, 1 attempt"),
        (of_handler("a", "done", number=2, value='"xx', cut=True), "done", '"xx…', "a#2: done after 2.0 s"),
        (of_handler("a", "done", cut=True), "done", "(large)", "a: done after 2.0 s"),
        (of_handler("a", "done", value="null"), "done", "", "a: done after 2.0 s"),
        (of_handler("a", "done", kind="signal", value="7"), "done", "7", "a: the signal arrived after 2.0 s"),
        (of_handler("a", "failed", kind="signal"), "failed", "timed out waiting for a signal", "a: failed after 2.0 s"),
        (of_handler("a", "cancelled", kind="signal"), "cancelled", "", "a began, and was later cancelled"),
        (of_handler("a", "begun"), "in doubt", "", "a began, and has no result"),
        (of_handler("a", "begun", last_error="E: x\ny", failures=2), "failed", "E: x", "has no result, 2 attempts"),
        (of_handler("a", "waiting", signal="s"), "waits", "the signal 's'", "waiting in step a for the signal 's'"),
        (of_handler("a", "waiting", kind="sleep", until=at(60)), "waits", "2026-06-01 12:01:00 UTC", "for 2026"),
        (of_handler("a", "woken", jobs=[7], jobs_all=1), "waits", "job 7", "waiting in step a for job 7"),
        (of_handler("a", "waiting", jobs=[7, 8], jobs_all=30), "waits", "30 jobs", "waiting in step a for 30 jobs"),
        (of_handler("a", "waiting"), "waits", "an event that was not recorded", "waiting in step a"),
        (
            of_handler("a", "failed", kind="jobs", failed={"count": 3, "total": 9, "jobs": [[7, "k", "dead"]]}),
            "failed", "3 of 9 jobs failed: job 7 (k) is dead and 2 more", "a: failed after 2.0 s",
        ),
    ],
)  # fmt: skip
def test_a_step_of_a_handler_is_described_in_words(step: dict[str, Any], state: str, line: str, sentence: str) -> None:
    dead = {**row(status="dead", finished_at=at(9), reason="attempts"), "steps": [step]}
    [shown] = steps_of(dead)
    assert (shown.state, shown.line) == (state, line)
    [of_step] = [one for one in tell(dead, at(10)).steps if one.what in ("step", "waiting")]
    assert sentence in of_step.text


def test_a_job_that_waits_without_a_limit_is_never_due() -> None:
    never = datetime(9999, 12, 31, tzinfo=UTC)
    assert told(tell({**row(run_at=never), "waits_for": "signal"}, at(10))) == [(0, "enqueued")]
    limited = tell({**row(run_at=at(60)), "waits_for": "signal"}, at(10))
    assert limited.steps[-1].text == "due again, unless its wait ends earlier"


def test_a_wait_without_a_limit_is_moved_from_no_date() -> None:
    moved = entry(5, "rescheduled", by="ann", was="9999-12-31T00:00:00+00:00", to=at(60).isoformat())
    said = tell(row(errors=[moved]), at(10)).steps[-1].text
    assert said == "rescheduled by an operator (ann) to 2026-06-01 12:01:00 UTC; it had been waiting without a timeout"


def test_a_single_claim_without_an_entry_needs_no_remark() -> None:
    assert tell(row(claims=1), at(5)).unknown == ()

"""The message of an error that a workflow can catch is stored data: a replay must pass the same text to its steps.

If a test here fails because you have reworded a message, restore the message. Jobs that have recorded it would be dead.
"""

from pathlib import Path

import pytest

from supervisor import Job, errors
from supervisor.workflows.values import stored_errors
from tests.db.shared import shares_db
from tests.workflows import error_samples
from tests.workflows.stage import DAY, db, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


def test_the_messages_are_the_released_ones():
    assert error_samples.lines() == Path(__file__).with_name("error_texts.txt").read_text().splitlines()


def test_each_error_with_a_message_of_its_own_has_a_sample():
    public = [one for name, one in vars(errors).items() if isinstance(one, type) and not name.startswith("_")]
    worded = {one for one in public if issubclass(one, Exception) and one.__str__ is not Exception.__str__}
    assert worded == set(map(type, error_samples.samples()))


def timed_out(job):
    with job.timeout(1.5):
        job.wait_for("never")


def cancelled(job):
    branch = job.spawn("clerk", job.wait_for, "never")
    branch.cancel()
    branch.result()


@pytest.mark.parametrize(
    ("cause", "text"),
    [
        (timed_out, "TimeoutError('job.timeout(1.5) expired')"),
        (cancelled, "BranchCancelled('clerk')"),
        (lambda job: job.wait_for("a", timeout=1), "SignalTimeout('a')"),
        (lambda job: job.wait_for_first(["a", "b"], timeout=1), "SignalTimeout('a or b')"),
        (lambda job: job.receive("a", timeout=1), "MessageTimeout('a')"),
        (lambda job: job.progress(2), "ValueError('progress must be a number from 0 to 1, not 2')"),
        (lambda job: job.spent(-1), "ValueError('spent must be 0 or more, and below 2**63, not -1')"),
    ],
)
def test_the_engine_raises_the_released_errors(stage, cause, text):
    def flow(job: Job):
        try:
            cause(job)
        except Exception as error:
            job.step("tell", stage.do, repr(error))

    assert stage.play(flow).done() == [text]


@pytest.mark.parametrize(
    ("is_old", "has_error", "later", "continues"),
    [
        (True, True, "xy", True),
        (True, True, "ba", False),  # each call would get the result of the other
        (True, False, "xy", False),
        (False, True, "xy", False),
    ],
)
def test_only_an_old_step_after_a_reworded_error_may_get_other_arguments(stage, is_old, has_error, later, continues):
    texts = "ab"

    def flow(job: Job):
        if has_error:
            with pytest.raises(errors.BranchCancelled):
                cancelled(job)
        for text in texts:
            job.step("tell", stage.do, text)
        job.sleep("pause", DAY)

    stage.start(flow)
    if is_old:
        stage.conn.execute("update supervisor.step set identity = identity::jsonb - 'worded'")
    texts = later
    assert stage.finish().effects == ["a", "b"]
    assert stage.done() if continues else "different arguments" in stage.error("step")


@pytest.mark.parametrize("error", [errors.UniqueConflict("key", 7, 2), errors.StepTimeout("step", 1)], ids=repr)
def test_a_recorded_error_keeps_the_message_of_its_release(monkeypatch, error):
    outer = ValueError(error)
    with monkeypatch.context() as earlier:
        earlier.setattr(type(error), "__str__", lambda _: "the old words")
        text = stored_errors.encode(outer)
    for _ in range(2):  # a later step may raise it again
        outer = stored_errors.decode(text, pytest.fail)
        [inner] = outer.args
        assert (str(outer), repr(inner), isinstance(inner, type(error))) == ("the old words", repr(error), True)
        text = stored_errors.encode(outer)

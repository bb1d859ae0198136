"""The judge of random handlers accepts what plain Python does, and nothing else."""

from dataclasses import replace

import pytest

from tests.workflows.programs.generate import generate
from tests.workflows.programs.in_memory import plainly
from tests.workflows.programs.judge import Observed, judge
from tests.workflows.programs.shrink import shrink
from tests.workflows.programs.source import source
from tests.workflows.programs.tree import Node, Program, walk
from tests.workflows.programs.world import Event

CONSTRUCTS = (
    "job.step(", "w.call_plain", "find=", "attempts=", "_with_key", "job.step_key(", "lambda", "step_transaction",
    "job.sleep(", "job.wait_for(", "job.wait_for_first(", "job.gather(", "job.restart(", "except SignalTimeout",
    "finally:", "raise\n", "job.spawn(", "job.wait_all(", "return_exceptions", "job.wait_first(", "job.timeout(",
    "limit=", "job.receive(", "job.undo(", '"background', '"as_completed', '"pool', '"task', "in_thread",
)  # fmt: skip

STEPS = source(
    Program(
        (
            Node("step", 1),
            Node("step", 2, {"guard": "find"}),
            Node("transaction", 3),
            Node("race", 6, {}, ((Node("step", 4),), (Node("step", 5), Node("hang", 7, {}, ((),))))),
        )
    )
)


def in_memory(text):
    events, rows, result, error = plainly(text)
    return Observed(text, events, rows, "dead" if error else "done", result)


def test_generator_writes_each_construct_and_the_same_program_for_a_seed():
    sources = [source(generate(1, number)) for number in range(300)]
    assert [word for word in CONSTRUCTS if not any(word in text for text in sources)] == []
    assert sources[7] == source(generate(1, 7)) != source(generate(2, 7))


def test_programs_under_the_real_asyncio_are_right():
    for number in range(200):
        verdict = judge(in_memory(source(replace(generate(3, number), plain=False))))
        # Nothing tries a program again in memory.
        assert [one for one in verdict.findings if "was not tried again" not in one] == [], verdict.text()


def call(job, label):
    return job.of("call")[label][0]


def without(job, what, label):
    return [one for one in job.events if (one.what, one.label) != (what, label)]


def again(job, label, *, seen=False):
    """As if run 0 had called *label* too, and was killed."""
    earlier = [one._replace(run=0) for one in job.events if one.label == label and (seen or one.what == "call")]
    return replace(job, events=earlier + job.events, killed={0})


DOCTORED = {
    "is missing": lambda job: replace(job, events=without(job, "call", "main:1")),
    "main:3 is missing": lambda job: replace(job, rows=[]),
    "is an effect too many": lambda job: replace(job, rows=job.rows * 2),
    "with 5 is an effect too many": lambda job: replace(job, events=[*job.events, Event("call", 1, "main:9", 5)]),
    "was not killed": lambda job: replace(again(job, "main:1"), killed=set()),
    "had got its value": lambda job: again(job, "main:1", seen=True),
    "it has find=": lambda job: again(job, "main:2"),
    "came before": lambda job: replace(job, events=[*without(job, "call", "main:1"), call(job, "main:1")]),
    "had the key of": lambda job: replace(job, events=[one._replace(key="k") for one in job.events]),
    "in memory it returns": lambda job: replace(job, result=job.result + 1),
    "in run 0, and 0 later": lambda job: replace(job, events=[Event("saw", 0, "main:6", 1), *job.events]),
    "after its branch was cancelled": lambda job: replace(
        job, events=[*without(job, "call", "branch6b:5"), call(job, "branch6a:4")._replace(run=2, label="branch6b:5")]
    ),
}


@pytest.mark.parametrize("finding", DOCTORED)
def test_a_tampered_job_is_judged_wrong(finding):
    job = in_memory(STEPS)
    assert judge(job).word == "right"

    verdict = judge(DOCTORED[finding](job))

    assert verdict.word == "wrong"
    assert any(finding in one for one in verdict.findings), verdict.findings


def test_call_that_was_lost_with_its_process_may_be_repeated():
    assert judge(again(in_memory(STEPS), "main:1")).word == "right"


def test_a_refusal_is_a_dead_job_without_extra_effects():
    job = in_memory(STEPS)
    stopped = replace(job, events=job.events[:2], rows=[], status="dead", reason="step", result=None)

    assert judge(stopped).word == "refused"
    assert judge(replace(stopped, reason="attempts")).word == "wrong"
    assert judge(replace(stopped, rows=[("main:3", 1)])).word == "wrong"


def test_a_transient_error_must_be_retried():
    verdict = judge(in_memory(source(Program((Node("step", 1, {"fails": 1}),)))))
    assert (verdict.word, len(verdict.findings)) == ("wrong", 1)


def test_shrinker_keeps_only_what_makes_a_program_wrong():
    def is_wrong(program):
        return "find=" in source(program)

    large = next(one for one in (generate(1, n) for n in range(99)) if is_wrong(one) and len([*walk(one.body)]) > 9)

    [only] = walk(shrink(large, is_wrong, 60).body)

    assert (only.kind, only.options) == ("step", {"guard": "find"})

"""A job is done only if its handler has returned without having been told to stop."""

from itertools import product
from math import inf
from typing import get_args

import pytest

from supervisor.core.model.run_policy import BatchMember, Ending, StopReason, decide, unfinished_in_batch
from tests.support.run_endings import VERDICTS, Inputs


def test_every_combination_of_the_inputs_has_the_verdict_of_the_table():
    combinations = product([None, *get_args(StopReason.__value__)], [False, True], [False, True], Ending)

    assert {
        Inputs(stop, told, committed, ending.name.lower()): (
            decide(stop, ending, was_told=told, has_committed=committed).name.lower()
        )
        for stop, told, committed, ending in combinations
    } == VERDICTS


@pytest.mark.parametrize(
    ("stop", "others_stop", "expected"),
    [
        ("cancel", None, [None, "cancel", None, "batch", None]),
        ("drain", "drain", [None, "drain", "drain", "drain", None]),
        ("timeout", None, [None, "timeout", "timeout", "timeout", None]),
    ],
)
def test_a_batch_that_returns_has_finished_only_the_jobs_that_it_reached(stop, others_stop, expected):
    read_before, read_later, never_read, committed = (BatchMember(others_stop, False, at) for at in (1, 3, inf, 0))
    members = [read_before, BatchMember(stop, True, 2), read_later, never_read, committed]

    assert unfinished_in_batch(members, has_returned=True) == expected
    assert all(unfinished_in_batch(members, has_returned=False))


def test_a_batch_that_has_seen_no_stop_has_finished_all_its_jobs():
    members = [BatchMember("cancel", False, 1), BatchMember("drain", False, inf)]

    assert unfinished_in_batch(members, has_returned=True) == [None, None]

"""What a worker claims, for generated states, and the turns of weighted queues while pacing holds some of them."""

import random
from collections import Counter
from types import SimpleNamespace

import pytest

from supervisor.core.model.claims import Lane, Mark, WorkAnswer
from supervisor.service.worker.claiming.claim_order import LaneMarks
from supervisor.service.worker.claiming.queue_turns import QueueTurns
from supervisor.service.worker.state.claim_plan import HeldKinds, PacingAllowance, WorkerRoom, plan_claim


def test_no_claim_exceeds_what_the_worker_may_take():
    rng, forms = random.Random(1), set()
    for _ in range(5000):
        jobs, free, left, paced, starts = rng.choices([0, 1, 2, 5, 50], k=5)
        held = rng.choice([None, HeldKinds(frozenset({"render"}), 0)])
        room = WorkerRoom(jobs, free, free, left, PacingAllowance(paced, starts, held))
        expiring = rng.choice([0, 3]) if held else 0
        plan = plan_claim(room, only_by_id=rng.random() < 0.5, expiring=expiring)
        if plan is None:
            assert not all((jobs, free, left, paced or expiring)), room
            continue
        forms.add((plan.by_id, plan.held is not None))
        assert 0 < plan.limit <= min(jobs, left, expiring or paced), room
        assert plan.admitted <= free, room
        assert plan.held == held, room
        assert free or not (plan.by_id or plan.held), room
    assert forms == {(False, False), (True, False), (False, True)}


def answer(queue, **more):
    return WorkAnswer([SimpleNamespace(queue=queue)], {}, 0, [], False, None, 0.0, **more)


@pytest.mark.parametrize("held_share", [0.3, 0.9])
@pytest.mark.parametrize("weights", [{"held": 4, "a": 1}, {"held": 2, "a": 2}, {"held": 4, "a": 2, "b": 1}])
def test_a_held_queue_keeps_its_share(weights, held_share):
    rng, started = random.Random(1), Counter()
    marks = LaneMarks(weights, rng)
    marks.publish([(Lane(queue, 0), Mark()) for queue in weights])
    while started.total() < 3000:
        lanes = marks.plan()[0]
        if rng.random() >= held_share:
            marks.turns.note_claim(lanes, answer(lanes[0].queue))
            started[lanes[0].queue] += 1
        elif passing := [q for q, _ in lanes if q != "held" and marks.turns.allowed_to_overtake(["held"], q, 5)]:
            marks.turns.note_overtaken(["held"], passing[0], 1)
            started[passing[0]] += 1
    assert started["held"] / 3000 == pytest.approx(weights["held"] / sum(weights.values()), abs=0.08)


def test_a_held_queue_does_not_stop_one_with_a_higher_weight_but_goes_first_afterwards():
    turns = QueueTurns({"critical": 4, "*": 1})
    turns.note_overtaken(["bulk"], "critical", 4)
    assert (turns.allowed_to_overtake(["bulk"], "critical", 5), turns.owed_queues()) == (5, {"bulk"})
    turns.note_claim([Lane("bulk", 0), Lane("critical", 0)], answer("critical"))
    assert turns.owed_queues() == set(), "it was empty"


@pytest.mark.parametrize(("weight", "state"), [(1, {}), (4, {"limited": {"held"}}), (4, {"unread": {0}})])
def test_nothing_is_owed_without_weights_or_to_a_limited_or_paused_queue(weight, state):
    turns = QueueTurns({"held": weight, "a": 1})
    turns.note_claim([Lane("held", 0), Lane("a", 0)], answer("a", **state))
    turns.note_overtaken(["held"], "a", 10)
    assert (turns.allowed_to_overtake(["held"], "a", 5), turns.owed_queues()) == (5, set())

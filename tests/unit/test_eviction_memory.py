"""An isolated job that waits for the eviction of a process has already reserved its memory."""

from supervisor.service.parent.workers.isolation.extra_policy import (
    Activity,
    Budget,
    CallRequirements,
    Decision,
    PoolProcess,
)


def test_a_later_job_does_not_take_the_memory_for_which_a_process_is_evicted():
    idle = tuple(PoolProcess(pool, Activity.IDLE, age_s) for age_s, pool in enumerate(["large", "small", "unused"]))
    budget = Budget(idle, limit=3, free_bytes=299, starts_left=1)

    assert budget.assign(CallRequirements("large", run_bytes=300)) == (Decision.EVICT, 2)
    assert budget.assign(CallRequirements("small", run_bytes=100))[0] is Decision.AWAIT_MEMORY

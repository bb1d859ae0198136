"""The table of a worker's states, and what its end asks for."""

import pytest

from supervisor.core.runtime import exit_codes
from supervisor.service.parent.workers.processes.worker_states import NEXT, ProcessEvent, ProcessState, Restart, restart


def test_every_living_state_knows_every_event() -> None:
    living = [state for state in ProcessState if state is not ProcessState.EXITED]
    assert set(NEXT) == {(state, what) for state in living for what in ProcessEvent}


def test_nothing_leaves_exited_and_nothing_undoes_a_kill() -> None:
    assert all(start is not ProcessState.EXITED for start, _ in NEXT)
    assert {NEXT[ProcessState.KILLED, what] for what in ProcessEvent} == {ProcessState.KILLED, ProcessState.EXITED}


@pytest.mark.parametrize(
    ("code", "caused", "what"),
    [
        (exit_codes.CONFIG, None, Restart.STOP_SERVICE),
        (exit_codes.CONFIG, "drain", Restart.STOP_SERVICE),
        (exit_codes.OK, None, Restart.AT_ONCE),
        (exit_codes.CUT, None, Restart.AT_ONCE),
        (-9, "deadline", Restart.AT_ONCE),
        (-9, "fence", Restart.AT_ONCE),
        (-9, None, Restart.WITHIN_BUDGET),
        (-11, None, Restart.WITHIN_BUDGET),
        (1, None, Restart.WITHIN_BUDGET),
        (None, None, Restart.WITHIN_BUDGET),
    ],
)
def test_the_exit_code_and_cause_decide_the_restart(code: int | None, caused: str | None, what: Restart) -> None:
    assert restart(code, caused) is what

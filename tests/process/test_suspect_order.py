"""The suspects of an isolated handler run before its other jobs of the same priority."""

from supervisor.core.model.claims import SUSPECTS
from tests.process.apart import DEADLINE_S, pids, start, wait_started, wait_status
from tests.support.jobs import enqueue


def test_suspects_do_not_take_turns_with_a_backlog_that_is_no_more_urgent(db, service, tmp_path):
    gates = [tmp_path / str(number) for number in range(3)]
    suspects = [enqueue(db, "a.warm", {"how": "wait", "file": str(gate)})[0] for gate in gates]
    db.execute("update supervisor.job set priority = %s", [SUSPECTS])
    start(service, renew_every_s=0.5)
    wait_started(db, suspects[:1])
    backlog = enqueue(db, "a.warm", count=2)
    db.wait_for("select detail -> 'kinds_wait' ? 'a.warm' from supervisor.parent", True, DEADLINE_S)

    for gate, next_suspect in zip(gates, suspects[1:], strict=False):
        wait_status(db, [next_suspect], "running")  # it has been claimed, and waits for the only process
        gate.touch()
        wait_started(db, [next_suspect])

    assert pids(db, backlog) == []
    gates[-1].touch()
    wait_status(db, suspects + backlog, "done")

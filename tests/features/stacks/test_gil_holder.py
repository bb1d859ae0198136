"""The stacks that are read before a kill show which job has frozen its worker."""

from tests.process.apart import pids, start, wait_started, wait_status
from tests.support.jobs import enqueue
from tests.support.service import ROOT

PATIENT_PARENT = """
from supervisor.core.features.stacks import parent, worker_socket
parent._LONGEST_KILL_DELAY_S *= 50
worker_socket._ANSWER_TIMEOUT_S *= 50
worker_socket._DUMP_TIMEOUT_S *= 50
"""
"""As sitecustomize.py, this lets the stacks arrive before the kill even on an overloaded machine."""


def test_a_thread_that_holds_the_gil_past_its_timeout_is_not_run_again(db, service, tmp_path):
    (tmp_path / "sitecustomize.py").write_text(PATIENT_PARENT)
    start(service, handlers="tests.process.warm_handlers", kill_after_s=0.5, env={"PYTHONPATH": f"{ROOT}:{tmp_path}"})
    wait_started(db, enqueue(db, "w.poll"))

    wait_status(db, guilty := enqueue(db, "w.match"), "dead")

    assert len(pids(db, guilty)) == 1

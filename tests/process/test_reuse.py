"""With `isolated="reuse"`, a process runs one job after the other, until it is killed or worn out."""

import pytest

from supervisor.core.runtime import exit_codes
from tests.process.apart import DEADLINE_S, most_at_once, pids, start, wait_started, wait_status
from tests.support.jobs import enqueue, job
from tests.support.service import ROOT

WARM = "tests.process.warm_handlers"


def test_jobs_share_a_process_in_turn_until_one_kills_it(db, service):
    one = start(service, processes=2)
    used = []
    for how in ("crash", "hang"):
        wait_status(db, jobs := enqueue(db, "a.warm", count=10), "done")
        wait_status(db, bad := enqueue(db, "a.warm", {"how": how}, timeout=1), "dead")
        assert most_at_once(db, jobs) == 1
        used += set(pids(db, jobs + bad))

    assert len(used) == len(set(used) - set(one.worker_pids())) == 2
    assert one.events("kind.quarantined") == []
    assert one.stop() == exit_codes.OK


@pytest.mark.parametrize(
    ("settings", "how", "reason", "processes"),
    [
        ({}, "leak", "max_memory", 2),
        ({"max_jobs": 2}, "well", "max_jobs", 2),
        ({"max_rss_mb": 30}, "leak", "max_rss", 4),
    ],
)
def test_a_worn_out_process_is_replaced_between_two_jobs(db, service, settings, how, reason, processes):
    one = start(service, **settings)

    wait_status(db, jobs := enqueue(db, "a.warm", {"how": how}, count=4), "done")

    assert (len(pids(db, jobs)), len(set(pids(db, jobs)))) == (4, processes)
    assert one.wait_event("extra_worker.recycling")["reason"] == reason


def test_an_idle_process_gives_way_and_isolated_true_always_gets_a_fresh_one(db, service):
    start(service, isolated_workers=1)
    jobs = []
    for kind in ("a.warm", "a.alone", "a.alone", "a.warm"):
        wait_status(db, jobs := jobs + enqueue(db, kind), "done")

    assert len(set(pids(db, jobs))) == 4


def test_a_kill_removes_only_the_files_that_would_have_deleted_themselves(db, service, tmp_path):
    temporary, media = tmp_path / "t", tmp_path / "media"
    temporary.mkdir()
    media.mkdir()
    supervisor = start(service, env={"TMPDIR": str(temporary)})

    wait_status(db, enqueue(db, "a.scratch", {"how": "well", "media": str(media)}), "done")
    wait_status(db, enqueue(db, "a.scratch", {"how": "crash", "media": str(media)}), "dead")

    kept = supervisor.wait_event("temporary_file.kept", DEADLINE_S)
    assert sorted(kept["paths"]) == sorted(map(str, temporary.glob("crash*")))
    assert [len(list(temporary.glob(f"{name}*"))) for name in ("well", "crash", "scratch")] == [3, 3, 0]
    assert len(list(media.iterdir())) == 2


def test_a_process_is_replaced_after_sys_exit_and_if_a_stopped_run_leaves_a_thread_at_work(db, service):
    start(service, handlers=WARM)

    def is_replaced_after(how, kind="w.leave"):
        status, timeout = ("done", 600) if how == "background" else ("dead", 1)
        wait_status(db, first := enqueue(db, kind, {"how": how}, timeout=timeout), status)
        wait_status(db, second := enqueue(db, kind), "done")
        return pids(db, first) != pids(db, second)

    ways = ["exit", "to_thread", "pool", "thread", "background", "nothing"]
    assert [how for how in ways if not is_replaced_after(how)] == ["background", "nothing"]
    assert is_replaced_after("exit", "w.steps")


def test_a_batch_over_its_memory_limit_is_searched_without_repeating_a_job_that_has_one_attempt(db, service):
    large = enqueue(db, "w.embed", {"large": True}, max_attempts=2)
    once = enqueue(db, "w.embed", max_attempts=1)
    healthy = enqueue(db, "w.embed", max_attempts=2) + enqueue(db, "w.embed", max_attempts=2, max_crashes=0)

    start(service, handlers=WARM, prefetch=8, retry_base_s=3600)

    wait_status(db, healthy, "done")
    retry = "select suspect from supervisor.job where id = %s and attempts = 1 and lease is null"
    db.wait_for(f"select ({retry})", True, DEADLINE_S, large)
    assert {(job(db, job_id)["attempts"], job(db, job_id)["crashes"]) for job_id in healthy} == {(1, 0)}
    assert (job(db, once[0])["status"], len(pids(db, once)), len(pids(db, healthy))) == ("dead", 1, 4)


def test_shared_memory_that_a_hook_has_attached_neither_kills_a_run_nor_wears_its_process_out(db, service):
    start(service, handlers=WARM)

    wait_status(db, jobs := enqueue(db, "w.look_up", count=2), "done")

    assert len(set(pids(db, jobs))) == 1


def test_a_backlog_of_another_kind_leaves_a_handler_its_last_process(db, service):
    running = start(service, isolated_workers=2)
    wait_status(db, first := enqueue(db, "a.warm"), "done")

    wait_status(db, enqueue(db, "a.alone", count=15), "done")
    wait_status(db, second := enqueue(db, "a.warm"), "done")

    assert pids(db, first) == pids(db, second)
    assert running.events("extra_worker.evicted", kind="a.warm") == []


def test_a_warning_says_that_idle_processes_keep_other_kinds_waiting(db, service, tmp_path):
    running = start(service, isolated_workers=2)
    wait_status(db, enqueue(db, "a.warm"), "done")

    enqueue(db, "a.alone", {"how": "wait", "file": str(tmp_path / "end")}, count=2)

    assert running.wait_event("isolated.processes_kept", 60)["idle"] == ["a.warm"]


_ROOM_FOR_ONE = """
import os
from supervisor.core.runtime.platform import cgroup
def memory(places=None):
    with open(os.environ["WARM_PID_FILE"]) as file:
        is_alive = os.path.exists(f"/proc/{file.read() or 0}")
    return cgroup.Memory(1024 * 2**20, (950 if is_alive else 260) * 2**20)
cgroup.memory = memory
"""


@pytest.mark.parametrize("purpose", ["quarantined kind", "after a crash", "replacement"])
def test_an_idle_process_gives_up_its_memory_for_a_purpose_that_has_no_worker(db, service, tmp_path, purpose):
    (tmp_path / "sitecustomize.py").write_text(_ROOM_FOR_ONE)
    (pid_file := tmp_path / "pid").touch()
    env = {"PYTHONPATH": f"{ROOT}:{tmp_path}", "WARM_PID_FILE": str(pid_file)}
    running = start(service, env=env, max_jobs=3 if purpose == "replacement" else None)
    wait_status(db, warm := enqueue(db, "a.warm"), "done")
    pid_file.write_text(str(*pids(db, warm)))

    if purpose != "quarantined kind":
        wait_started(db, enqueue(db, "a.healthy", {"file": str(tmp_path / "end")}))
    if purpose != "replacement":
        wait_status(db, enqueue(db, "a.fragile", {"how": "crash"}), "dead")
    wait_status(db, enqueue(db, "a.fragile", count=4), "done")

    assert purpose in running.wait_event("extra_worker.evicted", kind="a.warm")["reason"]
    assert running.events("quarantine.no_room") == running.events("suspects.no_room") == []

"""With `isolated="reuse"`, a process runs one job after the other, until it is killed or worn out."""

import pytest

from supervisor.runtime import exit_codes
from tests.process.apart import DEADLINE_S, most_at_once, pids, start, wait_status
from tests.support.jobs import enqueue
from tests.support.waiting import wait_until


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


def test_only_the_temporary_files_of_the_killed_run_are_removed(db, service, tmp_path):
    temporary, media = tmp_path / "t", tmp_path / "media"
    temporary.mkdir()
    media.mkdir()
    start(service, env={"TMPDIR": str(temporary)})

    wait_status(db, enqueue(db, "a.scratch", {"how": "well", "media": str(media)}), "done")
    wait_status(db, enqueue(db, "a.scratch", {"how": "crash", "media": str(media)}), "dead")

    wait_until(lambda: not list(temporary.glob("crash*")), DEADLINE_S)
    assert len(list(temporary.glob("well*"))) == len(list(media.iterdir())) == 2

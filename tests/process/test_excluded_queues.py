"""A supervisor serves all queues except some, and whatever reports on a queue knows who serves it."""

import json

import pytest

from supervisor import forecast
from supervisor.errors import SettingsInvalid
from supervisor.settings import Settings
from tests.support.cli import cli  # noqa: F401
from tests.support.jobs import enqueue, job, wait_done
from tests.support.waiting import wait_until


def test_an_excluded_queue_is_left_to_another_supervisor(db, service, cli):  # noqa: F811
    def unserved():
        return short.metric("supervisor_queue_unserved", queue="video")

    def shown():
        return cli("status", "--fresh", COLUMNS="200").out

    enqueue(db, "t.noop", queue="video")  # before the start, so a poll finds it
    options = {"processes": 1, "watch_every_s": 0.2, "health_port": "auto"}
    short = service(name="short", arguments=["--exclude-queues", "video, video", "--exclude-queues=reports"], **options)
    [video] = enqueue(db, "t.noop", queue="video")  # alone, so it could be claimed by its id
    enqueue(db, "t.noop", queue="video", run_at="2020-01-01T00:00:00Z", priority=-5)  # behind the marks
    for count, queue in enumerate(["default", "new", "videos"], 1):
        enqueue(db, "t.noop", queue=queue)
        wait_done(db, count)
    wait_until(lambda: unserved() == 1, 30)
    assert db.rows("select queue, claims from supervisor.job") == [("video", 0)] * 3
    assert forecast(db.connect(), video).unknown == "no running supervisor serves queue video"
    assert "short: serves all queues except video, reports" in shown()
    assert "jobs are due in video, which no running supervisor serves" in shown()
    [report] = json.loads(cli("status", "--json").out)["supervisors"]
    assert (report["queues"], report["excluded_queues"]) == (["*"], ["video", "reports"])

    enqueue(db, "t.sleep", {"seconds": 600}, queue="video", priority=-10)
    service(name="long", queues="video", concurrency=1, prefetch=0, drain_timeout_s=0, **options)
    wait_until(lambda: unserved() == 0, 30)
    assert job(db, video)["status"] == "queued"
    assert "long: serves video" in shown()
    assert "no running supervisor" not in shown()
    assert forecast(db.connect(), video).start is not None


def test_jobs_in_an_excluded_queue_do_not_keep_a_supervisor_from_being_idle(db, service):
    enqueue(db, "t.noop", queue="video")
    enqueue(db, "t.noop")
    assert service(processes=1, exclude_queues="video", until_idle_s=0.5).wait_exit() == 0
    assert db.rows("select queue, claims from supervisor.job") == [("video", 0)]


def test_status_does_not_mention_queues_that_everyone_serves(db, service, cli):  # noqa: F811
    service(processes=1)
    assert "serves" not in cli("status").out


@pytest.mark.parametrize("text", ["video,a-b", " video , a-b ,", '["video", "a-b"]', "'video,a-b,video'"])
def test_the_list_can_be_written_like_other_lists(monkeypatch, text):
    monkeypatch.setenv("SUPERVISOR_EXCLUDE_QUEUES", text)
    assert Settings.load().exclude_queues == ("video", "a-b")


def test_a_name_with_a_space_needs_a_json_list(monkeypatch):
    monkeypatch.setenv("SUPERVISOR_EXCLUDE_QUEUES", "video,a b")
    with pytest.raises(SettingsInvalid, match="JSON list"):
        Settings.load()
    monkeypatch.setenv("SUPERVISOR_EXCLUDE_QUEUES", '["video", "a b"]')
    assert Settings.load().exclude_queues == ("video", "a b")


def test_an_empty_flag_overrides_the_variable(monkeypatch):
    monkeypatch.setenv("SUPERVISOR_EXCLUDE_QUEUES", "video")
    assert Settings.load(queues="video", exclude_queues="").served_queues.include("video")


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        ({"exclude_queues": "*"}, "cannot exclude all queues"),
        ({"exclude_queues": "q" * 1000}, "a queue's name"),
        ({"exclude_queues": "video", "queues": "video*2,*"}, "both name the queue 'video'"),
    ],
)
def test_a_contradiction_is_refused(settings, cause):
    with pytest.raises(SettingsInvalid, match=cause):
        Settings.load(**settings)

"""Each command that takes a payload takes the arguments by name."""

from supervisor.schedules import run_schedule
from tests.django.promises.conftest import KIND, in_processes
from tests.django.promises.table import covers

pytestmark = in_processes


@covers("try")
def test_try(subject):
    subject.deploy("cron='@daily'", "user: int = 1", "return [user, job.headers['tick'][-1]]")
    assert "returned [7, 'Z']" in subject.command("try", KIND, '{"user": 7}')
    assert "usr" in subject.command("try", KIND, '{"usr": 7}', code=2)


@covers("enqueue")
def test_enqueue(subject):
    subject.deploy()
    subject.project.write("lines", '{"user": 7}\n{"user": 8}\n{"user": 9}\n')

    subject.command("enqueue", KIND, '{"user": 7}', "--unique-key", "u:{user}")
    subject.command("enqueue", KIND, "--lines", "lines", "--unique-key", "u:{user}")

    assert subject.results() == [7, 8, 9]


@covers("schedules add")
def test_schedules_add(subject):
    subject.deploy()
    subject.command("schedules", "add", "s", KIND, '{"user": 7}', "--every", "1h")
    run_schedule(subject.conn, "s")
    assert subject.results() == [7]


@covers("jobs correct")
def test_jobs_correct(subject):
    subject.deploy()
    subject.command("jobs", "correct", subject.enqueue(7).id, '{"user": 8}')
    assert subject.results() == [8]


def test_jobs_delete(subject):
    subject.deploy()
    subject.enqueue(7), subject.enqueue(user=7), subject.enqueue(8)

    said = subject.command("jobs", "delete", "--payload-contains", '{"user": 7}', "--dry-run")
    subject.command("jobs", "delete", "--arguments", '{"user": 7}', "--yes")

    assert ("--arguments" in said) == subject.differs("payload")
    assert subject.results() == [8]

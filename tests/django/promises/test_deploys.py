"""A job meets other code than that which has enqueued it."""

import json

import pytest

from supervisor import retry_jobs
from supervisor.core.model.result_ids import job_id_of
from supervisor.errors import InvalidJob
from tests.django.promises.conftest import KIND, in_processes
from tests.django.promises.snippets import SLOW
from tests.django.promises.table import covers


@pytest.mark.parametrize(
    ("args", "kwargs"),
    [((7,), {"lang": "fr"}), ((7, "fr", True), {}), ((7, "fr"), {"soon": True})],
    ids=["keyword", "positional", "shifted"],
)
def test_a_job_with_a_new_argument_waits_for_the_new_code(subject, args, kwargs):
    new_code = {"parameters": "user: int, lang: str = 'en', soon: bool = False", "body": "return lang"}
    subject.deploy(**new_code)
    subject.enqueue(*args, **kwargs)

    subject.deploy(parameters="user: int, soon: bool = False")
    assert [(ran.status, ran.reason) for ran in subject.drain()] == [("queued", "unknown_arguments")]

    subject.deploy(**new_code)
    assert subject.results() == ["fr"]
    assert subject.db.value("select attempts from supervisor.jobs") == 1


@pytest.mark.parametrize(("default", "status"), [("= 'en'", "done"), ("", "dead")])
def test_an_old_job_needs_a_default_for_a_new_parameter(subject, default, status):
    subject.deploy(parameters="user: int")
    subject.enqueue(7)
    subject.deploy(parameters=f"user: int, lang: str {default}")
    assert subject.statuses() == [status]


@pytest.mark.parametrize(
    ("difference", "arguments", "status"), [("unfit", {"lnag": "fr"}, "dead"), ("types", {"lang": 1}, "done")]
)
def test_a_mistake_of_the_producer_does_not_wait_for_a_deploy(subject, difference, arguments, status):
    subject.deploy()
    if subject.differs(difference):
        subject.enqueue(7, **arguments)
        assert subject.statuses() == [status]
    else:
        with pytest.raises(InvalidJob):
            subject.enqueue(7, **arguments)


@covers("aliases=")
def test_a_job_from_before_a_rename_runs_and_has_a_result(subject):
    subject.deploy()
    job = subject.enqueue(7)
    subject.deploy(f"aliases=[{KIND!r}]", name="greet")

    assert subject.results() == [7]
    if subject.is_task:
        assert subject.function.get_result(job.id).return_value == 7


@covers("timeout=", "progress_timeout=")
@pytest.mark.parametrize("option", ["timeout", "progress_timeout"])
@pytest.mark.parametrize("raised", [600, None])
def test_a_deploy_raises_the_timeout_of_each_job_without_its_own(subject, option, raised):
    subject.deploy(f"{option}=0.01", body=SLOW)
    retried = subject.enqueue(1)
    assert subject.statuses() == ["dead"]
    subject.enqueue(2, using={"tags": ["queued"]}), subject.enqueue(3, using={option: 0.01})

    subject.deploy(f"{option}={raised}", body=SLOW)
    retry_jobs(subject.conn, job_id_of(retried.id))

    assert subject.statuses() == ["done", "dead", "done"]


@in_processes
def test_a_worker_applies_the_raised_timeout(subject):
    subject.deploy("timeout=0.01")
    subject.enqueue(7)
    subject.deploy("timeout=600", body="await asyncio.sleep(0.3); assert not job.cancelled")
    subject.project.run()
    assert subject.db.statuses() == {"done": 1}


def test_a_deploy_lowers_a_timeout(subject):
    subject.deploy("timeout=600")
    subject.enqueue(7)
    subject.deploy("timeout=0.01", body=SLOW)
    assert subject.statuses() == ["done" if subject.differs("timeout") else "dead"]


@in_processes
@pytest.mark.parametrize("parameters", ["user: int, lang: str, zone: str", "user: int"], ids=["added", "removed"])
def test_check_reports_a_job_that_the_new_code_cannot_run(subject, parameters):
    subject.deploy()
    job = job_id_of(subject.enqueue(7, "fr").id)
    subject.deploy(f"aliases=[{KIND!r}]", parameters, name="greet")
    only_warns = "zone" not in parameters and subject.differs("surplus")

    report = json.loads(subject.command("check", "--json", code=0 if only_warns else 4))

    found = [(finding["check"], finding["examples"]) for finding in report["findings"]]
    assert found == [("surplus" if only_warns else "payload", [job])]

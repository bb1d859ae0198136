"""A task that waits in a step has begun, and the errors of a group say whether it has finished."""

import pytest
from django.db import transaction

import supervisor.django.handlers  # noqa: F401  # as a worker does
from supervisor.django import interface
from supervisor.testing import drain
from tests.support.project.tasks import fail_in_a_group, wait_for_approval

Status = interface.TaskResultStatus


def test_a_task_that_waits_in_a_step_is_running(django_conn, shop):
    with transaction.atomic():
        result = wait_for_approval.enqueue()
        drain(django_conn)
        result.refresh()
    assert (result.status, result.task.run_after) == (Status.RUNNING, None)


@pytest.mark.parametrize(("error", "status"), [("cancel", "dead"), ("unavailable", "queued")])
def test_the_errors_of_a_group_say_whether_a_task_has_finished(django_conn, shop, error, status):
    finished = []
    interface.task_finished.connect(receiver := lambda **given: finished.append(given))
    try:
        with transaction.atomic():
            fail_in_a_group.enqueue(error)
            [ran] = drain(django_conn)
    finally:
        interface.task_finished.disconnect(receiver)
    assert (ran.status, len(finished)) == (status, status == "dead")

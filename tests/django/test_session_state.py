"""With SUPERVISOR_POOLER_CLEANUP off, the test helpers also check what `job_atomic` leaves in Django's session."""

import pytest
from django.db import connection, transaction

from supervisor import Job, handler
from supervisor.django import job_atomic
from supervisor.errors import SessionStateWarning
from supervisor.testing import drain


@handler("state.atomic")
def select_tenant(job: Job) -> None:
    with job_atomic(job), connection.cursor() as cursor:
        cursor.execute("set shop.tenant = %s", ["north"])
        cursor.execute("set local shop.user_id = %s", [7])


def test_set_gets_a_warning_and_set_local_does_not(site, monkeypatch):
    monkeypatch.setenv("SUPERVISOR_POOLER_CLEANUP", "false")
    select_tenant.enqueue(site)
    with transaction.atomic(), pytest.warns(SessionStateWarning, match="the setting shop.tenant") as caught:
        assert [ran.status for ran in drain(site)] == ["done"]
    assert len(caught) == 1

"""What the doctor says about each version of PostgreSQL."""

import pytest

from supervisor.tools.doctor import Level
from supervisor.tools.doctor.context import Context
from tests.doctor.conftest import Patient


@pytest.mark.parametrize(
    ("major", "level", "words"),
    [
        (14, Level.PROBLEM, "PostgreSQL 14.1 is too old"),
        (15, Level.OK, "PostgreSQL 15.1"),
        (19, Level.OK, "PostgreSQL 19.1"),
        (20, Level.NOTE, "PostgreSQL 20.1 is newer than the versions that this release was tested with (15 to 19)"),
    ],
)
def test_an_old_server_is_a_problem_and_a_new_one_only_a_note(patient: Patient, monkeypatch, major, level, words):
    real = Context.server

    async def server(context):
        return (await real(context))._replace(version=major * 10_000 + 1)

    monkeypatch.setattr(Context, "server", server)
    patient.finds("version", level, words)

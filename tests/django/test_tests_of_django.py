"""Django's own tests of task backends pass on ours.

They come from Django's source archive. In their texts, the dummy backend and the immediate one are replaced by ours.
Without Django 6, its tasks are replaced by those of the package django-tasks.
"""

import re
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Final

import django
import pytest

from supervisor.django.interface import IN_DJANGO
from tests.django.django_source import RELEASE, source
from tests.support.database import Database
from tests.support.service import ROOT

pytestmark = pytest.mark.slow

FILES: Final = ("__init__", "tasks", "test_dummy_backend", "test_immediate_backend", "test_tasks")
FAIL: Final = {
    "ImmediateBackendTestCase.test_cannot_get_result": "ours can",
    "ImmediateBackendTestCase.test_cannot_refresh_result": "ours can",
    "ImmediateBackendTestCase.test_cannot_pass_run_after": "ours takes it",
    "DummyBackendTestCase.test_refresh_result": "changes an object in memory, and expects to read that",
    "DummyBackendTestCase.test_refresh_result_async": "does the same",
    "TaskTestCase.test_refresh_result": "reads in the event loop, so outside of the test's transaction",
}
FAIL_BEFORE_DJANGO_6: Final = {"DummyBackendTestCase.test_validate_disallowed_async_task": "another wording"}
FAIL_BEFORE_DJANGO_6_1: Final = {
    "TaskTestCase.test_run_after_in_decorator": "another wording",
    "TaskTestCase.test_pickle_task": "its tasks cannot be pickled",
    "TaskTestCase.test_pickle_task_result": "its tasks cannot be pickled",
    "TaskTestCase.test_unpickle_arbitrary_string": "its tasks cannot be pickled",
    "TaskTestCase.test_unpickle_non_task_object": "its tasks cannot be pickled",
}
OURS: Final = "tests.support.project.backends"
REPLACED: Final = (
    (r"django\.tasks\.backends\.(immediate|dummy)\.(Immediate|Dummy)Backend", rf"{OURS}.\2"),
    (r"from django\.tasks\.backends\.\w+ import (Immediate|Dummy)Backend", rf"from {OURS} import \1 as \1Backend"),
    (r"\bSimpleTestCase\b", "TestCase"),  # ours needs a database
)
BEFORE_DJANGO_6: Final = ((r"\bdjango\.tasks\b", "django_tasks"), (r"\b(InvalidTask(Backend)?)\b", r"\1Error"))
SETTINGS: Final = """
from tests.support.project.settings import *

INSTALLED_APPS += ["tasks"]
DATABASES["default"]["TEST"] = {"NAME": DATABASES["default"]["NAME"]}
"""


@pytest.mark.timeout(400)
def test_djangos_own_tests_of_backends(blank_db: Database, tmp_path: Path) -> None:
    (tmp_path / "tasks").mkdir()
    wanted = {f"django-{RELEASE}/tests/tasks/{name}.py" for name in FILES}
    with tarfile.open(source()) as archive:
        for entry in (one for one in archive if one.name in wanted):  # one pass: going back unpacks it again
            member = archive.extractfile(entry)
            assert member is not None
            text = member.read().decode()
            for pattern, ours in REPLACED if IN_DJANGO else REPLACED + BEFORE_DJANGO_6:
                text = re.sub(pattern, ours, text)
            (tmp_path / "tasks" / Path(entry.name).name).write_text(text)
    (tmp_path / "settings.py").write_text(SETTINGS)

    done = subprocess.run(
        [sys.executable, "-m", "django", "test", "tasks", "--settings=settings", "--keepdb", "--noinput"],
        cwd=tmp_path,
        env={
            "PYTHONPATH": f"{tmp_path}:{ROOT}",
            "EFFECTS_DATABASE_URL": blank_db.conninfo,
            "DJANGO_ALLOW_ASYNC_UNSAFE": "1",  # some async tests read results without await
        },
        capture_output=True,
        text=True,
        timeout=120,
    )

    failed = set(re.findall(r"^(?:FAIL|ERROR): \w+ \(tasks\.\w+\.([\w.]+)\)", done.stderr, re.MULTILINE))
    expected = FAIL | ({} if IN_DJANGO else FAIL_BEFORE_DJANGO_6)
    expected |= FAIL_BEFORE_DJANGO_6_1 if django.VERSION < (6, 1) else {}
    assert failed == set(expected), done.stderr
    ran = re.search(r"^Ran (\d+) tests", done.stderr, re.MULTILINE)
    assert ran is not None
    assert int(ran[1]) > 70

"""With `lazy import`, our names and the exceptions of a replay are the same as with an ordinary import."""

import subprocess
import sys

import pytest

LIBRARIES = {
    "bank/__init__.py": "lazy from bank.errors import Declined",
    "bank/errors.py": "class Declined(Exception): pass",
    "payments.py": "from bank.errors import Declined",
    "unused.py": "",
    "models.py": "import pydantic\nclass Order(pydantic.BaseModel):\n    number: int",
}
RECORD = """
from bank.errors import Declined
from supervisor.workflows.values.stored_errors import encode
print(encode(Declined("no funds")))
"""
REPLAY = """
import sys
from supervisor.workflows.values.stored_errors import decode
error = decode(sys.argv[1], sys.exit, handler_module=__name__)
"""


@pytest.fixture
def python(tmp_path):
    (tmp_path / "bank").mkdir()
    for name, source in LIBRARIES.items():
        (tmp_path / name).write_text(source)

    def run(program, *arguments):
        (tmp_path / "program.py").write_text(program)
        return subprocess.check_output([sys.executable, tmp_path / "program.py", *arguments], text=True).strip()

    return run


@pytest.mark.parametrize(
    ("statement", "name"),
    [
        ("import bank", "bank.Declined"),
        ("from bank.errors import Declined", "Declined"),
        ("import payments", "payments.Declined"),
    ],
)
def test_a_replay_raises_the_class_that_the_workflow_catches(python, statement, name):
    program = f"lazy {statement}\nlazy import unused{REPLAY}print(type(error) is {name}, 'unused' in sys.modules)"
    assert python(program, python(RECORD)) == "True False"


def test_a_recorded_name_alone_imports_nothing(python):
    assert python(f"{REPLAY}print(error, 'bank' in sys.modules)", python(RECORD)) == "no funds False"


@pytest.mark.parametrize("package", ["supervisor", "pg_supervisor"])
@pytest.mark.parametrize("future", ["", "from __future__ import annotations"])
def test_handlers_are_declared_and_run_with_lazily_imported_names(python, package, future):
    program = f"""{future}
lazy from {package} import SyncJob, handler, workflow
lazy import {package}.testing
lazy from models import Order

@handler("plain")
def plain(job: SyncJob, orders: list[Order]) -> None:
    print(repr(orders[0]))

def load() -> Order:
    return Order(number=2)

@workflow("steps")
def steps(job: SyncJob) -> None:
    print(repr(job.step("load", load)))

{package}.testing.run(plain, orders=[dict(number=1)])
{package}.testing.run(steps)
print({package}.handler is handler)
"""
    assert python(program).split() == ["Order(number=1)", "Order(number=2)", "True"]

"""The README's examples work as they are printed, for a user who has installed nothing yet."""

import re
from pathlib import Path

import pytest

from tests.support.packages import NewUser, repository, wheel
from tests.support.pages import examples
from tests.support.sizes import FULL

pytestmark = pytest.mark.slow


@pytest.mark.timeout(600)  # installing waits for downloads
@pytest.mark.parametrize("source", ["wheel", "clone"] if FULL else ["wheel"])
def test_a_new_user_sees_a_job_run(source: str, tmp_path: Path) -> None:
    targets, install, welcome, first, orders, second = (block.code for block in examples("README.md", __file__))
    assert re.findall(r"^make (\w+)", targets, re.MULTILINE) == ["demo", "test"]  # .ci/run runs them in a fresh clone
    user = NewUser(tmp_path)
    install = install.replace("/path/to/clone", str(repository(tmp_path / "clone") if source == "clone" else wheel()))
    if not FULL:
        user.narrow_index(f"{wheel()}[embedded]")
    (user.directory / "welcome.py").write_text(welcome)
    (user.directory / "orders.py").write_text(orders)

    assert len((install + first).splitlines()) == 3
    printed = user.types(f"python3 -m venv .venv && . .venv/bin/activate\n{install}{first}").stdout

    user.env["PATH"] = f"{user.directory}/.venv/bin:{user.env['PATH']}"
    with user.embedded_database():
        assert printed.endswith("\nwelcome, user 7\n")
        commands = second.splitlines()
        for lines, step in ((commands[:2], "charged"), (commands[2:], "shipped")):
            assert re.findall(r"(?m)^(\w+) order 7$", user.types("\n".join(lines)).stdout) == [step]

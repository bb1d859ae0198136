"""The README's first screen works as it is printed, for a user who has installed nothing yet."""

import re
from pathlib import Path

import pytest

from tests.support.packages import ROOT, NewUser, repository, wheel
from tests.support.sizes import FULL

# Root's embedded server is outside of the home, so the database would outlive the test.
DROP_DATABASE = r"""supervisor database --psql <<'END'
\set ON_ERROR_STOP on
\set own :DBNAME
\connect template1
drop database :"own" with (force);
END"""


def blocks(language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", (ROOT / "README.md").read_text(), re.MULTILINE | re.DOTALL)


@pytest.mark.timeout(600)  # installing waits for downloads
@pytest.mark.parametrize("source", ["wheel", "clone"] if FULL else ["wheel"])
def test_a_new_user_sees_a_job_run_and_adds_one_from_code(source: str, tmp_path: Path) -> None:
    (welcome, signup), (first, from_code) = blocks("python"), blocks("sh")
    user = NewUser(tmp_path)
    if source == "clone":
        repository(user.directory)
    else:
        first = first.replace("'.[", f"'{wheel()}[")
    if not FULL:
        user.narrow_index(f"{wheel()}[embedded]")
    (user.directory / "welcome.py").write_text(welcome)
    (user.directory / "signup.py").write_text(signup)

    assert len(first.splitlines()) == 3
    assert user.types(first).stdout.endswith("\nwelcome, user 7\n")

    user.env["PATH"] = f"{user.directory}/.venv/bin:{user.env['PATH']}"
    try:
        with user.running("supervisor run --handlers welcome", until="supervisor.ready") as service:
            user.types(from_code)
            assert "welcome, user 8\n" in service
    finally:
        user.types(DROP_DATABASE)

"""pip, uv and pipx install the whole product, and the command that an error names adds the missing extra."""

import itertools
import shlex
import shutil
import sys
import zipfile
from pathlib import Path
from typing import Final
from urllib.request import urlopen

import pytest

from bench.tools.ports import free_port
from supervisor.core.runtime import exit_codes
from supervisor.core.runtime.package import install_extra_command
from tests.support.database import Database
from tests.support.packages import EXTRAS, ROOT, NewUser, lend_bytecode, repository, run, wheel
from tests.support.sizes import FULL
from tests.support.tools import require

INSTALL: Final = {
    "pip": "python3 -m venv ~/.local && pip install",
    "uv": "uv tool install",
    "pipx": "pipx install --backend pip" if FULL else "pipx install",
}
WAYS: Final = list(itertools.product(INSTALL, ("wheel", "git"))) if FULL else [("uv", "git"), ("pipx", "wheel")]

pytestmark = pytest.mark.timeout(600)  # installing waits for downloads


@pytest.mark.slow
@pytest.mark.parametrize(("tool", "source"), WAYS)
def test_an_installation_is_whole_and_gets_extras_without_its_source(
    tool: str, source: str, db: Database, tmp_path: Path
) -> None:
    user, download = NewUser(tmp_path), tmp_path / "download"
    download.mkdir()
    given = (
        shutil.copy(wheel(), download)
        if source == "wheel"
        else f"pg-supervisor @ git+file://localhost{repository(download)}"
    )
    user.types(f"{INSTALL[tool]} '{given}'")
    shutil.rmtree(download)
    lend_bytecode(Path(user.env["HOME"], ".local/bin/supervisor").resolve().parents[1])

    def follow_the_remedy_of(command: str) -> None:
        user.types(user.types(command, code=exit_codes.CONFIG).stderr.rpartition(" run ")[2])

    user.types('cd "$(supervisor files)"; ls docs/reference/settings.md deploy/systemd/*.service handlers/lab.py')
    if FULL:
        follow_the_remedy_of("supervisor demo")
        user.types("supervisor demo")
    user.env["SUPERVISOR_DATABASE_URL"] = db.conninfo
    follow_the_remedy_of("supervisor dashboard")
    port = free_port()
    with (
        user.running(f"supervisor dashboard --port {port}", until=f":{port}"),
        urlopen(f"http://127.0.0.1:{port}/", timeout=60) as page,
    ):
        assert b"Queues" in page.read()


def test_the_wheel_has_every_file_of_the_product() -> None:
    require("git", "git")
    with zipfile.ZipFile(wheel()) as archive:
        packed = {name.rpartition(".data/data/share/pg-supervisor/")[2] for name in archive.namelist()}
    wanted = run("git", "ls-files", "supervisor", "pg_supervisor", "docs", "deploy", "handlers").splitlines()
    assert {name.removeprefix("pg_supervisor/hook/") for name in wanted} - packed == set()


@pytest.mark.parametrize("extra", sorted(EXTRAS.keys() - {"dev", "bench"}))
def test_each_extra_is_documented_and_its_remedy_names_its_packages(extra: str) -> None:
    assert f"`{extra}`" in (ROOT / "docs/install.md").read_text()
    assert shlex.split(install_extra_command(extra)) == [sys.executable, "-m", "pip", "install", *sorted(EXTRAS[extra])]


def test_no_text_sends_users_to_an_index_for_this_package() -> None:
    """There the name may belong to a stranger. Only pyproject.toml may use it, for its own extras."""
    require("git", "git")
    by_name = r"""pg-supervisor\[[^]]*\](?! @)|(pipx? install|uv tool install|uv add) ['"]?pg-supervisor(?![\[/])"""
    assert run("git", "grep", "-lP", f"(?<!/)({by_name})", "--", ":!tests") == "pyproject.toml"

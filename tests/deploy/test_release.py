"""scripts/release.py, always in a repository of the test's own. The whole release is made at full size only."""

import runpy
import subprocess
import sys
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path
from typing import Final

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.deploy.engine import docker
from tests.deploy.shipped import tool
from tests.support.packages import repository, run
from tests.support.service import ROOT
from tests.support.sizes import FULL
from tests.verify.parts import Command
from tests.verify.runner import Runner

VERSION: Final = "97.1.0"


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    made = repository(tmp_path / "clone")
    (made / "CHANGELOG.md").write_text("# Changes\n\n## Unreleased\n\n### New\n\n* Faster.\n\n## 96.0.0 (2020-01-01)\n")
    (made / "Makefile").write_text("test:\n\ttrue\n")
    run("git", "commit", "-am", "Changes", cwd=made)
    return made


def state(clone: Path) -> str:
    return run("git", "show-ref", cwd=clone) + run("git", "status", "--short", "--ignored", cwd=clone)


def refusal(clone: Path, *words: str) -> str:
    before = state(clone)
    done = subprocess.run([sys.executable, clone / "scripts/release.py", *words], capture_output=True, text=True)
    assert (done.returncode, state(clone)) == (1, before)
    assert "Traceback" not in done.stderr.partition("no release: ")[0]
    return done.stderr


@pytest.mark.slow
def test_a_refusal_names_its_cause_and_changes_nothing(clone: Path) -> None:
    run("git", "tag", "v95.0.0", cwd=clone)
    for version, cause in {"v1.0": "three numbers", "0.0.9": "older", "95.0.0": "already", "96.0.0": "already"}.items():
        assert cause in refusal(clone, version)
    assert "no-helm is not installed" in refusal(clone, VERSION, "--helm=no-helm")
    (clone / "forgotten.py").touch()
    assert "forgotten.py" in refusal(clone, VERSION)
    (clone / "CHANGELOG.md").write_text("## Unreleased\n\n## 0.1.0 (2020-01-01)\n\n* Old.\n")
    assert "has nothing under" in refusal(clone, VERSION)


@pytest.mark.slow
def test_the_newest_heading_may_already_name_the_release(clone: Path) -> None:
    (clone / "CHANGELOG.md").write_text(f"# Changes\n\n## {VERSION} (2020-01-01)\n\n* Faster.\n")
    run("git", "commit", "-am", "Name the release", cwd=clone)
    assert "has nothing under" in refusal(clone, "98.0.0")
    assert "no-helm is not installed" in refusal(clone, VERSION, "--helm=no-helm")
    script = runpy.run_path(str(clone / "scripts/release.py"))
    assert script["changes"](VERSION) == "* Faster."

    script["commit_version"](clone, VERSION)

    assert (clone / "CHANGELOG.md").read_text().count(VERSION) == 1
    assert "already" in refusal(clone, VERSION)


def test_benchmarks_of_other_releases_are_listed(clone: Path) -> None:
    (clone / "docs/reference/benchmarks.md").write_text(
        f"## How to read\n\n## drain\n\nMeasured with\nrelease {VERSION} on it.\n\n"
        "## idle\n\nMeasured with release 96.0.0 on it.\n\n## celery\n\nThe bench failed.\n\n## Machines\n"
    )
    script = runpy.run_path(str(clone / "scripts/release.py"))
    assert script["older_benchmarks"](VERSION) == {"idle": "96.0.0", "celery": "no release"}


@pytest.mark.slow
def test_an_unverified_or_failing_tree_is_refused(clone: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "docker").symlink_to("/bin/true")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    monkeypatch.setenv("MAKEFLAGS", "--ignore-errors")
    (clone / "Makefile").write_text("test:\n\t@grep ^version pyproject.toml; false\n")
    run("git", "commit", "-am", "Break a test", cwd=clone)
    assert "`make verify` has not passed" in refusal(clone, VERSION, "--helm=true")
    assert "no release: `make test" in refusal(clone, VERSION, "--helm=true", "--unverified")
    assert Runner(clone, [Command("checks", "true")]).run()
    said = refusal(clone, VERSION, "--helm=true")
    assert "no release: `make test" in said
    assert f'version = "{VERSION}"' in said


def test_no_shipped_file_keeps_the_old_version(clone: Path, tmp_path: Path) -> None:
    script = runpy.run_path(str(clone / "scripts/release.py"))
    old = script["current_version"]()

    script["commit_version"](clone, VERSION)

    files = run("git", "ls-files", "deploy", "Dockerfile", "compose.yaml", "docs/install.md", cwd=clone).splitlines()
    assert [name for name in files if old in (clone / name).read_text()] == []
    assert (script["current_version"](), script["changes"]()) == (VERSION, "")
    script["build_chart"](clone, tmp_path, VERSION, tool("helm"))


def test_the_trial_of_the_wheel_needs_no_library_that_only_developers_install() -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    names = {name: {canonicalize_name(Requirement(line).name) for line in lines} for name, lines in extras.items()}
    only_developers = (names.pop("dev") | names.pop("bench")).difference(*names.values(), {"pg-supervisor"})
    absent = [
        module
        for module, distributions in packages_distributions().items()
        if only_developers.issuperset(map(canonicalize_name, distributions))
    ]
    assert {"django", "flask_sqlalchemy", "pytest"} <= set(absent)
    program = (
        f"import runpy, sys; sys.modules.update(dict.fromkeys({[*absent, 'flask']}));"
        " print(runpy.run_path('scripts/smoke.py')['import_all']())"
    )

    assert int(run(sys.executable, "-c", program, cwd=ROOT)) > 100


if FULL:

    @pytest.mark.timeout(1500)
    @pytest.mark.usefixtures("engine")
    def test_one_command_makes_every_part_or_nothing(clone: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        for name, value in docker.environment().items():
            monkeypatch.setenv(name, value)
        words = (VERSION, f"--helm={tool('helm')}", "--unverified")
        run("git", "rm", "supervisor/tools/demo/stages.py", cwd=clone)
        run("git", "commit", "-m", "Break the demo", cwd=clone)
        assert "smoke.py` ended with code" in refusal(clone, *words)
        run("git", "revert", "--no-edit", "HEAD", cwd=clone)

        subprocess.run([sys.executable, clone / "scripts/release.py", *words], check=True)

        image = f"pg-supervisor:{VERSION}"
        try:
            assert run("git", "describe", "--dirty", cwd=clone) == f"v{VERSION}"
            assert run("git", "cat-file", "tag", f"v{VERSION}", cwd=clone).endswith("### New\n\n* Faster.")
            assert run("sha256sum", "--check", "SHA256SUMS", cwd=clone / "dist" / VERSION).count(VERSION) == 3
            assert run("git", "rev-parse", "HEAD", cwd=clone) in run("docker", "inspect", image)
            shell = ("docker", "run", "--rm", "--network=none", "--entrypoint=sh", f"{image}-runtime", "-ec")
            run(*shell, 'cd "$(supervisor files)"; ls docs/reference/settings.md handlers/lab.py')
            assert "EXTRAS=dashboard,nats,webhook,mcp" in run(*shell, "! supervisor mcp 2>&1")
        finally:
            run("docker", "rmi", image, f"{image}-runtime")

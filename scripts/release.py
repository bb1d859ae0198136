"""Makes a release: a commit, a tag, a wheel, a source archive, images and a chart, all with one version.

    check --> in a temporary clone: write the version, commit, test, build, try --> take the commit, tag it, fill dist/

Always true: this repository changes only after everything has been built and tried. Only committed files go into a
release. Nothing is published.

Elsewhere: the page for maintainers (CONTRIBUTING.md).
"""

import argparse
import hashlib
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import threading
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Final

NAME: Final = "pg-supervisor"
ROOT: Final = Path(__file__).resolve().parents[1]
UV: Final = (sys.executable, "-m", "uv")
CHART: Final = f"deploy/helm/{NAME}"
IMAGES: Final = {"service": "", "runtime": "-runtime"}
"""Targets of the Dockerfile, with the suffixes of their tags."""
PLACES: Final = {
    "pyproject.toml": r'^version = "',
    "Dockerfile": r"^ARG VERSION=",
    f"{CHART}/Chart.yaml": r'^(?:version|appVersion): "?',
    "deploy/kubernetes/overlays/*/kustomization.yaml": r"newTag: ",
    "docs/install.md": r"pg_supervisor-|@v",
}
"""The files that contain the version, each with the text that precedes it."""
NOT_INHERITED: Final = ("SUPERVISOR_", "PG", "PYTHON", "PYTEST_", "TEST_", "MAKEFLAGS")
"""Prefixes of the variables that could point a trial at a real database, or change which tests run."""
UNRELEASED: Final = "## Unreleased\n"
BENCHMARKS: Final = "docs/reference/benchmarks.md"


class Refused(Exception):
    """The release cannot be made; the text says why."""


def run(*words: str | Path, cwd: Path = ROOT) -> str:
    """The output of a program. It gets no setting of the service, so that no trial reaches a real database."""
    command = list(map(str, words))
    env = {name: value for name, value in os.environ.items() if not name.startswith(NOT_INHERITED)}
    try:
        done = subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        raise Refused(f"{words[0]} is not installed") from None
    if done.returncode:
        raise Refused(f"`{shlex.join(command)}` ended with code {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def numbers(version: str) -> list[int]:
    """The parts of *version*. Only this form is spelled alike by Python, Helm and Docker."""
    if not re.fullmatch(r"\.".join(["(0|[1-9][0-9]*)"] * 3), version):
        raise Refused(f"{version!r} is not a version: give three numbers, such as 1.4.0")
    return [int(part) for part in version.split(".")]


def project() -> dict[str, Any]:
    """What pyproject.toml says of the package."""
    return dict(tomllib.loads((ROOT / "pyproject.toml").read_text())["project"])


def current_version() -> str:
    """The version in pyproject.toml."""
    return str(project()["version"])


def changelog(version: str) -> str:
    """The changelog. If its first heading already names *version*, that heading is replaced by UNRELEASED."""
    text = (ROOT / "CHANGELOG.md").read_text()
    heading = re.search(r"^## (\S+).*\n", text, re.M)
    return text.replace(heading[0], UNRELEASED, 1) if heading and heading[1] == version else text


def changes(version: str = "") -> str:
    """What the changelog says of the coming release, *version*."""
    return changelog(version).partition(UNRELEASED)[2].partition("\n## ")[0].strip()


def check(version: str, helm: str) -> None:
    """Refuse at once what would fail later."""
    if numbers(version) < numbers(current_version()):
        raise Refused(f"{version} is older than {current_version()} in pyproject.toml")
    if run("git", "tag", "--list", f"v{version}") or f"\n## {version} " in changelog(version):
        raise Refused(f"{version} has a tag or a section in CHANGELOG.md already: choose a later version")
    if (ROOT / "dist" / version).exists():
        raise Refused(f"dist/{version} exists: remove it")
    if not changes(version):
        raise Refused(f"CHANGELOG.md has nothing under `{UNRELEASED.strip()}`: write what changes for users")
    if changed := run("git", "status", "--short"):
        raise Refused(f"commit or remove these changes first:\n{changed}")
    run("git", "var", "GIT_COMMITTER_IDENT")
    run(helm, "version")
    run("docker", "version")


def verification() -> str:
    """The summary that `make verify` has written for the files of the last commit (tests/verify/record.py)."""
    record = ROOT / "build/verify" / run("git", "rev-parse", "HEAD^{tree}") / "complete"
    if not record.exists():
        raise Refused("`make verify` has not passed for this commit. Run it, or release without it: ARGS=--unverified")
    return record.read_text()


def older_benchmarks(version: str) -> dict[str, str]:
    """The sections of the benchmarks that were not measured with *version*, each with the release that it names."""
    found: dict[str, str] = {}
    for name, text in re.findall(r"^## ([a-z]+)$(.*?)(?=^## |\Z)", (ROOT / BENCHMARKS).read_text(), re.M | re.S):
        named = re.search(r"Measured with release (\S+)", " ".join(text.split()))
        found[name] = named[1] if named else "no release"
    return {name: release for name, release in found.items() if release != version}


def commit_version(clone: Path, version: str) -> str:
    """Write *version* into the files of *clone*, and return the commit."""
    old = current_version()
    for pattern, before in PLACES.items():
        for file in list(clone.glob(pattern)) or [clone / pattern]:
            text, count = re.subn(rf"({before}){re.escape(old)}\b", rf"\g<1>{version}", file.read_text(), flags=re.M)
            if not count:
                raise Refused(f"{file.relative_to(clone)} does not have the version of pyproject.toml, {old}")
            file.write_text(text)
    headings = f"{UNRELEASED}\n## {version} ({datetime.now(UTC):%F})\n"
    (clone / "CHANGELOG.md").write_text(changelog(version).replace(UNRELEASED, headings, 1))
    name, _, rest = run("git", "var", "GIT_COMMITTER_IDENT").partition(" <")
    identity = ("-c", f"user.name={name}", "-c", f"user.email={rest.partition('>')[0]}")
    run("git", *identity, "commit", "--all", "--message", f"Release {version}", cwd=clone)
    return run("git", "rev-parse", "HEAD", cwd=clone)


def run_tests(clone: Path, place: Path) -> None:
    """Run `make test` on the commit of *clone*, in the new directory *place*, which keeps the build clean."""
    run("git", "clone", clone, place)
    run("make", "test", "ARGS=", f"PYTHON={sys.executable}", cwd=place)


@contextmanager
def local_index(folder: Path) -> Iterator[str]:
    """Serve *folder* on loopback, and give its address. The listing of a directory is all that installers need."""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=str(folder))) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/"
        finally:
            server.shutdown()


def try_wheel(index: Path, place: Path, version: str) -> None:
    """Install from *index* into the new environment *place*, with all extras for users, and run jobs there."""
    extras = ",".join(sorted(project()["optional-dependencies"].keys() - {"bench", "dev"}))
    run(*UV, "venv", "--no-project", "--python", sys.executable, place)
    with local_index(index) as address:
        # With this strategy, no other index is asked for a name that this one has.
        source = ("--index", address, "--index-strategy", "first-index")
        run(*UV, "pip", "install", "--python", place, *source, f"{NAME}[{extras}]=={version}")
    expect_version(version, place / "bin/supervisor")
    run(place / "bin/supervisor", "files")
    run(place / "bin/python", "scripts/smoke.py")


def build_image(clone: Path, target: str, commit: str, version: str) -> str:
    """Build and try an image, and return its id."""
    image = run("docker", "build", "--quiet", "--target", target, "--build-arg", f"REVISION={commit}", clone)
    expect_version(version, "docker", "run", "--rm", "--network", "none", image)
    return image


def expect_version(version: str, *program: str | Path) -> None:
    """Refuse a *program* that has another version."""
    if (found := run(*program, "--version")) != f"{NAME} {version}":
        raise Refused(f"{program[-1]} is {found}, not {version}")


def build_chart(clone: Path, made: Path, version: str, helm: str) -> None:
    """Package the chart into *made*, and check that it runs the image of this release."""
    run(helm, "package", clone / CHART, "--destination", made)
    if f"{NAME}:{version}" not in run(helm, "template", made / f"{NAME}-{version}.tgz"):
        raise Refused(f"the chart does not run the image {NAME}:{version}: see appVersion in {CHART}/Chart.yaml")


def write_sums(made: Path) -> None:
    """Write SHA256SUMS for the files in *made*."""
    files = sorted(file for file in made.rglob("*") if file.is_file())
    lines = [f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.relative_to(made)}\n" for file in files]
    (made / "SHA256SUMS").write_text("".join(lines))


def release(version: str, helm: str, work: Path, *, unverified: bool = False) -> None:
    """Make the release, using the empty directory *work* for temporary files."""
    check(version, helm)
    if older := older_benchmarks(version):
        listed = ", ".join(f"{name} ({release})" for name, release in older.items())
        print(f"{BENCHMARKS} has sections that are older than {version}: {listed}")
        print(f"to measure them again: make bench-all ARGS='--only {','.join(older)}'")
    print("releasing without `make verify`" if unverified else verification(), flush=True)
    clone, made, notes = work / "clone", work / "made", changes(version)
    run("git", "clone", ROOT, clone)
    commit = commit_version(clone, version)
    print("running `make test`", flush=True)
    run_tests(clone, work / "tested")
    print("building the chart, the source archive and the wheel", flush=True)
    build_chart(clone, made, version, helm)
    run(*UV, "build", "--no-create-gitignore", "--out-dir", made / "simple" / NAME, clone)
    print("installing from a local index, and running jobs", flush=True)
    try_wheel(made / "simple", work / "environment", version)
    print("building the images", flush=True)
    images = {f"{NAME}:{version}{end}": build_image(clone, target, commit, version) for target, end in IMAGES.items()}
    (made / "NOTES.md").write_text(f"{NAME} {version}\n\n{notes}\n")
    write_sums(made)

    run("git", "fetch", "--no-tags", clone, "HEAD")
    run("git", "merge", "--ff-only", commit)  # fails if the branch has moved meanwhile
    shutil.copytree(made, ROOT / "dist" / version)
    for tag, image in images.items():
        run("docker", "tag", image, tag)
    run("git", "tag", "--annotate", "--cleanup=whitespace", "--file", made / "NOTES.md", f"v{version}", commit)
    print(f"made the tag v{version}, dist/{version}, and the images {' and '.join(images)}; nothing is published yet")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Make a release. See CONTRIBUTING.md.")
    parser.add_argument("version", help="three numbers, such as 1.4.0")
    parser.add_argument("--helm", default="helm", help="the program helm")
    parser.add_argument("--unverified", action="store_true", help="do not require a complete record of `make verify`")
    given = parser.parse_args()
    try:
        with tempfile.TemporaryDirectory(prefix="release-") as temporary:
            release(given.version, given.helm, Path(temporary), unverified=given.unverified)
    except (Refused, OSError) as error:
        sys.exit(f"no release: {error}")

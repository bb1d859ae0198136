"""The guides for contributors and the "Elsewhere" notes name files that exist, and the guides leave nothing out."""

import os
import re
import tomllib
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path

import pytest

from tests.support.selection import TESTS
from tests.support.service import ROOT

GUIDES = (
    "CONTRIBUTING.md",
    "supervisor/README.md",
    "supervisor/core/db/README.md",
    "supervisor/workflows/README.md",
    "tests/README.md",
    "tests/behaviours.md",
)
FILE = r"(?:[\w.-]+/)*[\w-]+\.(?:pyi?|sql|toml|md|sh|txt|json|html|ya?ml)\b"
FOLDER = r"(?:[\w.-]+/)+(?![\w*])"
NOT_IN_THE_REPOSITORY = re.compile(r"[A-Z]{3,}(?![A-Z]*\.md)|^build/|^tests/process/test_example\.py$")
"""Placeholders such as NAME, generated files, and the test that the reader is asked to write."""


def source_files() -> Iterator[str]:
    """The paths that .gitignore leaves. This does not ask git, because a source archive has no repository."""
    ignored = [".git", *(line.rstrip("/") for line in read(ROOT / ".gitignore").split())]

    def is_source(path: Path) -> bool:
        return not any(fnmatch(f"/{path.as_posix()}" if one[0] == "/" else path.name, one) for one in ignored)

    for directory, folders, files in os.walk(ROOT):
        here = Path(directory).relative_to(ROOT)
        folders[:] = [name for name in folders if is_source(here / name)]
        yield from ((here / name).as_posix() for name in files if is_source(here / name))


@pytest.fixture(scope="module")
def known() -> set[str]:
    """Each file and folder of the repository, by every ending of its path: `db/schema/`, `schema/`, and so on."""
    endings = set()
    for path in source_files():
        parts = re.findall(r"[^/]+/?", path)
        endings |= {"".join(parts[start:end]) for end in range(len(parts) + 1) for start in range(end)}
    return endings


def missing(text: str, known: set[str]) -> list[str]:
    paths = {re.sub(r"^(\.*/)+", "", path) for path in re.findall(rf"(?<![\w/*.-])(?:{FILE}|{FOLDER})", text)}
    return sorted(path for path in paths - known if not NOT_IN_THE_REPOSITORY.search(path))


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8")


def test_a_wrong_path_is_found(known: set[str]) -> None:
    text = "worker/running/executor.py, parent/executor.py (gone.sql), features/cron/ and `features/gone/`"
    assert missing(text, known) == ["features/gone/", "gone.sql", "parent/executor.py"]


@pytest.mark.parametrize("guide", GUIDES)
def test_each_path_in_a_guide_exists(guide: str, known: set[str]) -> None:
    without_commands = re.sub(r"(?s)```sh\n.*?```", "", read(ROOT / guide))
    assert missing(without_commands, known) == []


def test_each_path_in_an_elsewhere_note_exists(known: set[str]) -> None:
    notes = [
        (file.relative_to(ROOT).as_posix(), note)
        for pattern in ("*.py", "*.sql")
        for file in (ROOT / "supervisor").rglob(pattern)
        for note in re.findall(r'(?s)\bElsewhere\b.*?(?=\n\n|\n--\n|"""|\Z)', read(file))
    ]
    assert len(notes) > 100
    assert [(file, path) for file, note in notes for path in missing(note, known)] == []


def test_each_test_that_the_guide_names_exists() -> None:
    behaviours, file = read(TESTS / "behaviours.md"), ""
    for found, test in re.findall(r"`([\w/]+/test_\w+\.py|)(?:::(test_\w+))?`", behaviours):
        file = found or file
        assert not test or f"def {test}(" in read(TESTS / file), f"{file}::{test}"


def test_each_test_file_is_in_a_listed_directory_and_says_what_it_covers() -> None:
    layout = read(TESTS / "README.md").split("## Layout")[1].split("\n## ")[0]
    files = [file.relative_to(TESTS) for file in sorted(TESTS.rglob("test_*.py"))]
    assert [file for file in files if f"`{file.parent.as_posix()}/`" not in layout] == []
    assert [file for file in files if not read(TESTS / file).startswith('"""')] == []


def test_the_tests_of_each_feature_are_found_by_its_name() -> None:
    features = {file.parent.name for file in (ROOT / "supervisor/core/features").glob("*/__init__.py")}
    without_a_directory = {name for name in features if not any(TESTS.glob(f"features/{name}/test_*.py"))}
    assert without_a_directory == {"after"}  # shares its files with keys
    assert any(TESTS.glob("features/keys/test_*_after_*.py"))


def test_the_design_notes_list_each_package_and_feature() -> None:
    patterns = ("*", "core/*", "core/features/*", "service/*", "tools/*")
    packages = [file for pattern in patterns for file in (ROOT / "supervisor").glob(f"{pattern}/__init__.py")]
    layout = read(ROOT / "supervisor/README.md").split("## Layout")[1].split("\n## ")[0]
    assert [file.parent.name for file in packages if f"{file.parent.name}/`" not in layout] == []


def test_each_private_folder_has_its_place_among_the_layers():
    [contract, *_] = tomllib.loads(read(ROOT / "pyproject.toml"))["tool"]["importlinter"]["contracts"]
    placed = {name for layer in contract["layers"] for name in layer.split(" | ")}
    package, groups = ROOT / "supervisor", ("core", "service", "tools")
    folders = [
        file.parent
        for pattern in ("*", *(f"{group}/*" for group in groups))
        for file in package.glob(f"{pattern}/__init__.py")
    ]
    names = {
        ".".join(path.relative_to(package).with_suffix("").parts) for path in (*folders, *package.glob("[a-z]*.py"))
    }
    assert names - placed == {*groups, "core.features"}

"""No file imports from a test file. `make verify` relies on that: after a change to one, it repeats only that file."""

import re

import pytest

from tests.support.service import ROOT

_DOTTED = re.compile(r"\btests(?:\.\w+)*?\.test_\w+")
_FROM_FOLDER = re.compile(r"\bfrom (tests[\w.]*) import (\([^)]*\)|.*)")


def named_test_modules(source):
    """The test files that *source* names as modules, in an import or in a string."""
    imported = (
        f"{folder}.{name}" for folder, names in _FROM_FOLDER.findall(source) for name in re.findall(r"\w+", names)
    )
    return set(_DOTTED.findall(" ".join([source, *imported])))


@pytest.mark.parametrize(
    "form",
    ["from {0}.{1} import helper", "import {0}.{1}", "from {0} import (\n    a,\n    {1},\n)", "handlers='{0}.{1}'"],
)
def test_each_way_to_name_a_test_file_is_found(form):
    assert named_test_modules(form.format("tests.db", "test_a")) == {".".join(["tests.db", "test_a"])}


def test_no_file_imports_from_a_test_file():
    found = {}
    for file in (*ROOT.glob("tests/**/*.py"), *ROOT.glob("bench/**/*.py")):
        module = ".".join(file.relative_to(ROOT).with_suffix("").parts)
        if others := named_test_modules(file.read_text(encoding="utf-8")) - {module}:
            found[module] = others
    assert found == {}, "move what is shared into a support module"

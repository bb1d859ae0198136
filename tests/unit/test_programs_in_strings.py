"""The programs that tests keep in strings use names that exist. A renaming misses them, and some fail silently."""

import ast
import pkgutil
import re
import textwrap
from contextlib import suppress

from tests.support.service import ROOT

OTHER_NAMES = re.compile("released|upgrade|manual|django|test_areas|test_programs_in_strings")
"""These files have programs for earlier releases, wrong programs, or imports that need Django's settings."""


def missing_names(program):
    nodes = list(ast.walk(ast.parse(textwrap.dedent(program))))
    imports = [
        node for node in nodes if isinstance(node, ast.ImportFrom) and str(node.module).startswith("supervisor.")
    ]
    paths = {alias.asname or alias.name: f"{node.module}.{alias.name}" for node in imports for alias in node.names}
    attributes = [node for node in nodes if isinstance(node, ast.Attribute) and getattr(node.value, "id", "") in paths]
    for path in [*paths.values(), *(f"{paths[node.value.id]}.{node.attr}" for node in attributes)]:
        try:
            if "django" not in path:
                pkgutil.resolve_name(path)
        except ImportError, AttributeError:
            yield path


def test_a_missing_import_and_a_missing_attribute_are_found():
    program = "from supervisor.core.model import backoff, job; backoff.Backoff"
    assert list(missing_names(program)) == []
    outdated = program.replace("job", "gone") + "; backoff.GONE *= 2"
    assert list(missing_names(outdated)) == ["supervisor.core.model.gone", "supervisor.core.model.backoff.GONE"]


def test_each_name_exists():
    missing = {}
    for path in (str(file.relative_to(ROOT)) for file in ROOT.glob("tests/**/*.py")):
        source = (ROOT / path).read_text()
        if not OTHER_NAMES.search(path) and "from supervisor." in source.partition("=")[2]:
            for node in ast.walk(ast.parse(source)):
                if isinstance(getattr(node, "value", None), str) and "from supervisor." in node.value:
                    with suppress(SyntaxError):  # only a part of a program
                        missing[f"{path}:{node.lineno}"] = list(missing_names(node.value))
    assert len(missing) > 20
    assert {place: names for place, names in missing.items() if names} == {}

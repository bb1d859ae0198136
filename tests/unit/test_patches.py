"""Only declared patches change another package, or look at frames, bytecode or the heap."""

import ast
import functools
import importlib
import re
import subprocess
import sys
import types
from pathlib import Path

import pytest
from asgiref.sync import sync_to_async

from supervisor.core import patches
from supervisor.core.patches.sync_to_async import with_wrapped_function
from supervisor.errors import SettingsInvalid
from supervisor.settings import Settings

PACKAGE = Path(patches.__file__).parents[2]
LOOKS = {
    *("_getframe", "_current_frames", "currentframe", "walk_stack", "extract_stack", "getouterframes", "get_stack"),
    *("f_back", "f_locals", "f_globals", "f_lasti", "cr_frame", "gi_frame", "ag_frame", "settrace", "setprofile"),
    *("co_code", "co_consts", "co_names", "get_objects", "get_referents", "get_referrers", "pythonapi"),
    *("dis", "opcode", "inspect.stack", "sys.monitoring"),
}
SETTINGS = ("os.environ", "sys.path", "sys.argv", "sys.dont_write_bytecode", "tempfile.tempdir")
"""Variables that Python offers to be set."""


def reaches(source):
    """The lines of *source* that belong into a patch."""
    nodes = list(ast.walk(ast.parse(source)))
    foreign, found = set(), set()

    def is_foreign(node):
        match node:
            case ast.Attribute(value=inner) | ast.Subscript(value=inner):
                return ast.unparse(node) not in SETTINGS and is_foreign(inner)
            case ast.Call(func=ast.Name("vars" | "getattr"), args=[inner, *_]):
                return is_foreign(inner)
            case ast.Call(func=ast.Name("cast"), args=[_, inner]):
                return is_foreign(inner)
            case ast.Call(func=called):
                return ast.unparse(called).endswith(("import_module", "sys.modules.get"))
        return isinstance(node, ast.Name) and node.id in foreign

    for node in nodes:
        for alias in node.names if isinstance(node, ast.Import | ast.ImportFrom) else ():
            module = getattr(node, "module", None) or alias.name
            if module.partition(".")[0] != "supervisor":
                foreign.add(alias.asname or alias.name.partition(".")[0])
                if LOOKS & {module, alias.name, f"{module}.{alias.name}"}:
                    found.add(node.lineno)
    for node in nodes:
        match node:
            case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)) | ast.NamedExpr(ast.Name(name)):
                if is_foreign(node.value):
                    foreign.add(name)
    for node in nodes:
        match node:
            case ast.Attribute(ctx=ast.Store() | ast.Del()) | ast.Subscript(ctx=ast.Store() | ast.Del()):
                wrong = is_foreign(node)
            case ast.Attribute(attr=name):
                wrong = name in LOOKS or ast.unparse(node) in LOOKS
            case ast.Call(ast.Name("getattr"), [_, ast.Constant(name), *_]):
                wrong = name in LOOKS
            case ast.Call(ast.Name("setattr" | "delattr"), [owner, *_]) | ast.Call(ast.Attribute(owner, "update")):
                wrong = is_foreign(owner)
            case _:
                wrong = False
        if wrong:
            found.add(node.lineno)
    return sorted(found)


def test_no_other_code_changes_a_package_or_looks_at_frames():
    found = [
        f"{path.relative_to(PACKAGE)}:{line}: {path.read_text().splitlines()[line - 1].strip()}"
        for path in sorted(PACKAGE.rglob("*.py"))
        if not path.is_relative_to(PACKAGE / "core/patches")
        for line in reaches(path.read_text())
    ]
    assert not found, "use a public interface, or declare a patch:\n" + "\n".join(found)


@pytest.mark.parametrize(
    "source",
    [
        "import os; os.chdir, other = 1, 2",
        "from threading import Thread as T; T.start = 1",
        "import subprocess; popen: Any = subprocess.Popen; popen.wait = 1",
        "import os; vars(os)['system'] = 1",
        "import os; vars(os).update(system=1)",
        "import os.path; setattr(os.path, 'join', 1)",
        "import sys; sys.modules['rich'] = None",
        "import sys; numpy = sys.modules.get('numpy'); del numpy.seed",
        "import sys; sys._getframe()",
        "from inspect import stack",
        "from dis import Bytecode",
        "getattr(coroutine, 'cr_frame', None)",
        "function.__code__.co_code",
    ],
)
def test_each_way_of_patching_is_detected(source):
    assert reaches(source) == [1]


def test_a_misspelt_switch_is_refused_with_the_names():
    with pytest.raises(SettingsInvalid, match=r"no patch is named 'program'.*programs"):
        Settings.load(patches_off="seeds,program")


def test_a_wrapper_of_a_neighbour_is_no_fault_and_stays():
    patch, library = patches.Patch("example"), types.SimpleNamespace(first=abs, second=abs)
    for name in vars(library):
        patch.wrap(library, name, lambda plain, number: plain(number) + 1)
    ours = library.first
    library.first = abs
    assert not patch.works()
    library.first = theirs = functools.wraps(ours)(lambda number: ours(number) * 2)
    assert patch.works()
    patch.unwrap()
    assert (library.first, library.second) == (theirs, abs)


def test_each_patch_has_a_probe():
    """Wrappers that stay have the usual one."""
    for name, module in patches.declared().items():
        source = (PACKAGE.parent / f"{module.replace('.', '/')}.py").read_text()
        assert re.search(r"patch\.probe" if "patch.unwrap" in source else r"patch\.(probe|wrap)", source), name


@pytest.mark.parametrize(
    ("name", "needed"),
    [("debugger_quit", "bdb.Bdb.dispatch_line"), ("django_internals", "django.db.transaction.Atomic.__init__")],
)
def test_a_probe_notices_that_its_library_has_changed(monkeypatch, name, needed):
    patch = importlib.import_module(patches.declared()[name]).patch
    assert patch.works()
    monkeypatch.setattr(needed, lambda *_: None)
    assert not patch.works()


def test_a_dry_run_notices_that_it_no_longer_sees_caught_errors():
    code = """
import sys
from supervisor.core.patches.caught_errors import patch, report_to
report_to(id)
assert patch.works()
sys.monitoring.set_events(4, 0)
assert not patch.works()
"""
    subprocess.run([sys.executable, "-c", code], check=True)


def test_a_patch_whose_function_is_gone_wraps_nothing_and_says_why():
    patch, library = patches.Patch("example"), types.SimpleNamespace(first=abs, last=abs)
    for name in ("first", "renamed", "last"):
        patch.wrap(library, name, print)
    assert (vars(library), patch.on) == ({"first": abs, "last": abs}, False)
    with pytest.raises(AttributeError, match="renamed"):
        patch.works()


def test_the_probe_of_sessions_calls_no_listener_of_the_application():
    from sqlalchemy import event
    from sqlalchemy.orm import Session, SessionEvents

    from supervisor.core.patches.sqlalchemy_session import patch

    def listener(session, *_):
        session.info["user"]

    names = [name for name in dir(SessionEvents) if name.startswith(("before_", "after_")) and "bulk" not in name]
    for name in names:
        event.listen(Session, name, listener)
    try:
        assert patch.works()
    finally:
        for name in names:
            event.remove(Session, name, listener)


def test_the_probe_of_sync_to_async_passes_at_its_first_use(monkeypatch):
    results = []
    monkeypatch.setattr("supervisor.core.patches.applied", [])
    monkeypatch.setattr("supervisor.core.patches.on_late_use", [lambda patch: results.append(patch.works())])
    assert with_wrapped_function(sync_to_async(print), repr) is not None
    assert results == [True]

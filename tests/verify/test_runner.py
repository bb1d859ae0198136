"""`make verify` resumes, begins with the last failures, and counts a result only while its inputs are unchanged."""

import re
import shutil
import subprocess
import sys

import pytest

from tests.support.selection import entries
from tests.support.service import ROOT
from tests.support.tools import require
from tests.verify.areas import AREAS, own_tests
from tests.verify.changes import small_changes, what_to_repeat
from tests.verify.parts import LONG_RUNS, PARTS, Command, Suite, suite_of
from tests.verify.record import tree_hash
from tests.verify.users import Sources, recipes

TESTS = """
import os, pathlib, signal, pytest

@pytest.mark.parametrize("name", "abc")
def test_it(name):
    with open("build/ran", "a") as ran:
        print(name, file=ran)
    if pathlib.Path(f"build/kill-{name}").exists():
        os.killpg(0, signal.SIGKILL)
    if pathlib.Path(f"build/skip-{name}").exists():
        pytest.skip("a browser is missing")
    if pathlib.Path(f"build/edit-{name}").exists():
        pathlib.Path("source.py").touch()
    assert not pathlib.Path(f"build/fail-{name}").exists()
"""
VERIFY = """
import pathlib, sys
from tests.verify.parts import Command, Suite
from tests.verify.runner import Runner
parts = [
    Command("checks", "sh -c 'echo checks >> build/ran'", is_always_repeated=True),
    Suite("tests", 1, ("tests",)),
    Command("last", "sh -c 'echo last >> build/ran; ! test -e build/fail-last'"),
    Command("java", "false", ("no-such-program",)),
]
if "make" in sys.argv:
    parts += [Command(name, f"make {name}") for name in ("brokers", "portable")]
runner = Runner(pathlib.Path.cwd(), parts)
passed = (runner.print_plan if "plan" in sys.argv else runner.run)(skipped_too="skipped" in sys.argv)
print(runner.summary())
sys.exit(not passed)
"""
EVERYTHING = "checks a b c last"


class Project:
    def __init__(self, root):
        self.root = root
        ignored = shutil.ignore_patterns("__pycache__", "test_*")
        shutil.copytree(ROOT / "tests/verify", root / "tests/verify", ignore=ignored)
        (root / "build").mkdir()
        (root / "tests/__init__.py").touch()
        (root / "tests/support").mkdir()
        shutil.copy(ROOT / "tests/support/selection.py", root / "tests/support")
        (root / "tests/test_it.py").write_text(TESTS)
        shutil.copy(ROOT / ".gitignore", root)
        self.git("init")
        self.commit()

    def git(self, *words):
        identity = ("-c", "user.name=Test", "-c", "user.email=test@example.com")
        return subprocess.check_output(["git", *identity, *words], cwd=self.root, text=True).strip()

    def commit(self):
        self.git("add", "--all")
        self.git("commit", "--message", "Change")

    def verify(self, *switches):
        """Return the exit code, and what has run."""
        files = [self.root / "build" / name for name in ("ran", *switches)]
        for file in files:
            file.touch()
        command = [sys.executable, "-c", VERIFY, *switches]
        done = subprocess.run(command, cwd=self.root, capture_output=True, text=True, start_new_session=True)
        self.output, ran = done.stdout + done.stderr, " ".join(files[0].read_text().split())
        for file in files:
            file.unlink()
        return done.returncode, ran

    def edit(self, name, text="\n"):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        with (self.root / name).open("a") as file:
            file.write(text)

    def is_complete(self):
        return (self.root / "build/verify" / self.git("rev-parse", "HEAD^{tree}") / "complete").exists()


@pytest.fixture
def project(tmp_path, monkeypatch):
    require("git", "git")
    monkeypatch.delenv("CI", raising=False)
    monkeypatch.setenv("PYTEST_ADDOPTS", "-k nothing")
    return Project(tmp_path)


def test_a_killed_run_repeats_nothing_that_has_passed_until_a_file_changes(project):
    assert (project.verify("kill-b"), project.is_complete()) == ((-9, "checks a b"), False)
    assert (project.verify(), project.is_complete()) == ((0, "b c last"), True)

    (project.root / "source.py").touch()
    assert project.verify() == (0, EVERYTHING)

    project.commit()
    assert (project.verify(), project.is_complete()) == ((0, ""), True)


def test_the_last_failures_run_first_and_a_second_try_is_named(project):
    assert (project.verify("fail-c", "fail-last"), project.is_complete()) == ((1, EVERYTHING), False)
    assert "failed: tests/test_it.py::test_it[c]" in project.output

    (project.root / "source.py").touch()
    assert project.verify("fail-c") == (1, "c last a b checks")

    assert project.verify() == (0, "c")
    assert "passed only when repeated: tests/test_it.py::test_it[c]" in project.output


def test_the_summary_names_what_was_skipped_and_ci_skips_nothing(project, monkeypatch):
    assert project.verify("skip-b") == (0, EVERYTHING)
    assert "skipped 1 in tests/test_it.py: a browser is missing" in project.output
    assert "skipped: it needs no-such-program" in project.output

    monkeypatch.setenv("CI", "true")
    assert (project.verify("skipped"), project.is_complete()) == ((1, "b"), False)


def test_a_part_during_which_a_file_changes_does_not_count(project):
    assert project.verify("edit-b") == (1, "checks a b c")

    (project.root / "source.py").unlink()
    assert project.verify() == (0, "a b c last")


def add_test(project, file, name):
    project.edit(file, f"def test_{name}():\n    print({name!r}, file=open('build/ran', 'a'))\n")


def test_a_small_change_repeats_the_checks_and_its_own_tests_and_any_other_repeats_all(project):
    add_test(project, "tests/manual/test_pages.py", "pages")
    add_test(project, "tests/bench/test_sizes.py", "bench")
    assert project.verify() == (0, "checks bench pages a b c last")

    for file, repeated in (("docs/page_one.md", "pages"), ("bench/drain.py", "bench"), ("tests/test_it.py", "a b c")):
        project.edit(file)
        assert project.verify() == (0, f"checks {repeated}")
    add_test(project, "tests/test_new.py", "new")
    assert project.verify() == (0, "checks new")
    project.commit()
    assert project.is_complete()
    assert "6 tests passed" in project.output

    project.edit("docs/page_one.md")
    project.edit("source.py")
    assert project.verify() == (0, "checks bench pages a b c new last")


def test_a_change_in_an_area_repeats_its_tests_its_users_and_the_quick_tests(project):
    project.edit("tests/quick.txt", "tests/test_quick.py\n")
    project.edit(
        "Makefile", "brokers:\n\techo brokers >> build/ran # with a relay\nportable:\n\techo portable >> build/ran\n"
    )
    project.edit("tests/support/site.py", "COMMAND = 'supervisor dashboard'\n")
    project.edit("tests/test_user.py", "from tests.support import site\n")
    add_test(project, "tests/test_user.py", "user")
    add_test(project, "tests/test_quick.py", "quick")
    for area, name in (("dashboard", "page"), ("outbox", "event"), ("celery", "task")):
        add_test(project, f"tests/{area}/test_{name}.py", name)
    everything = (0, "checks task page event a b c quick user last brokers portable")
    assert project.verify("make") == everything

    project.edit("supervisor/celery/beat.py")
    assert project.verify("make", "plan") == (0, "")
    (project.root / "supervisor/celery/beat.py").unlink()  # a plan leaves no trace

    project.edit("supervisor/dashboard/app.py")
    assert project.verify("make", "plan") == (0, "")
    assert re.findall(r"(?m)^==== (\w+)", project.output) == ["checks", "tests", "java"]
    assert re.findall(r"(?m)^tests/(\S+)\.py: 1$", project.output) == ["dashboard/test_page", "test_quick", "test_user"]
    assert project.verify("make") == (0, "checks page quick user")

    project.edit("supervisor/outbox/relay.py")
    assert project.verify("make") == (0, "checks event quick brokers")

    project.edit("supervisor/outbox/sql/publish.sql")
    assert project.verify("make") == everything


@pytest.fixture(scope="module")
def sources():
    return Sources(ROOT)


@pytest.mark.parametrize(
    ("file", "users"),
    [
        ("supervisor/dashboard/app.py", ("django/test_tokens", "features/causes/test_family", "deploy/test_compose")),
        ("supervisor/outbox/relay.py", ("dashboard/test_outbox", "upgrade/test_events", "debezium/test_engine")),
        ("supervisor/celery/beat.py", ("contract/test_guarantees", "costs/test_budgets", "forms/test_forms")),
        ("supervisor/pydantic_ai/workflow.py", ("upgrade/test_agents", "dashboard/test_chat", "workflows/test_docs")),
        ("supervisor/tools/cli/mcp_tools.py", ("django/test_front_end_parity",)),
    ],
)
def test_a_change_in_one_of_our_areas_leaves_out_the_others_and_the_core(sources, file, users):
    repeated = what_to_repeat(sources, [file])
    [changed] = [area for area in AREAS if area.contains(file)]
    assert {*own_tests(ROOT, changed), *(f"tests/{user}.py" for user in users), *entries("quick.txt")} <= {*repeated}

    of_each_area = ("celery/test_kills", "dashboard/test_charts", "outbox/test_kafka", "workflows/test_run_agent")
    others = [f"tests/{name}.py" for name in (*of_each_area, "faults/test_outages", "process/test_leases")]
    assert [test for test in others if not (ROOT / test).exists()] == []
    assert [test for test in others if test.startswith(repeated) and not changed.contains(test)] == []
    assert "make demo" not in repeated


def test_what_has_failed_stays_due_after_a_small_change(project):
    assert project.verify("fail-b", "fail-last") == (1, EVERYTHING)

    project.edit("docs/page_one.md")
    code, ran = project.verify()
    assert (code, sorted(ran.split())) == (0, ["b", "checks", "last"])
    assert "passed only when repeated: tests/test_it.py::test_it[b]" in project.output


@pytest.mark.parametrize(
    ("file", "is_small"),
    [
        *(
            (file, True)
            for file in ("README.md", "docs/page_new.md", "docs/a.svg", "tests/db/test_new.py", "bench/drain.py")
        ),
        *((file, False) for file in ("supervisor/a.py", "supervisor/README.md", "constraints.txt", "Makefile")),
        *((file, False) for file in ("tests/db/conftest.py", "tests/db/shared.py", "tests/support/test_a.py")),
        *((file, False) for file in ("bench/tools/ports.py", "docs/examples/a.py", "docs/reference/roles.md")),
        *((file, True) for file in ("supervisor/dashboard/static/live.js", "tests/celery/shop.py")),
        *((file, False) for file in ("supervisor/celery/sql/inline.sql", "supervisor/outbox/queries/publish.py")),
    ],
)
def test_only_pages_test_files_benchmarks_and_areas_make_a_small_change(project, file, is_small):
    before = tree_hash(project.root)
    project.edit(file, "| a row |\n")
    assert small_changes(project.root, before, tree_hash(project.root)) == ((file,) if is_small else None)


def test_no_result_is_kept_from_other_packages_or_from_a_tree_that_git_has_lost(project):
    assert project.verify() == (0, EVERYTHING)
    [noted] = project.root.glob("build/verify/*/environment")
    noted.write_text(noted.read_text().replace("pytest==", "pytest==0."))
    project.edit("README.md")
    assert project.verify() == (0, EVERYTHING)

    assert small_changes(project.root, "1" * 40, tree_hash(project.root)) is None


@pytest.mark.timeout(400)
def test_each_test_file_belongs_to_make_verify_or_to_a_long_run():
    has_tests = re.compile(r"^ *(async )?def test_", re.MULTILINE).search
    files = {str(file.relative_to(ROOT)) for file in ROOT.glob("tests/**/*.py") if has_tests(file.read_text())}
    listing = subprocess.check_output([sys.executable, "-m", "pytest", "--collect-only", "-qq"], cwd=ROOT, text=True)
    collected = set(re.findall(r"^(tests/\S+): \d+$", listing, re.MULTILINE))
    commands = recipes(ROOT)
    targets = [target for part in PARTS if isinstance(part, Command) for target in part.command.split()[1:]]

    assert files - collected - {word for target in (*targets, *LONG_RUNS) for word in commands[target].split()} == set()

    suites = {part.name: part.paths or "tests/" for part in PARTS if isinstance(part, Suite)}
    for markers in ([], ["slow"], ["deployment"], ["other_versions"]):
        assert [file for file in collected if not file.startswith(suites[suite_of(file, markers)])] == []

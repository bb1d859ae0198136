"""Run the released tests that this tree has changed or removed. Further arguments go to pytest."""

import argparse
import gc
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Collection
from fnmatch import fnmatch
from pathlib import Path

import pytest

from tests.released import tree
from tests.released.fingerprints import changed
from tests.released.names import ROOT
from tests.released.plugin import PLAN, function_of
from tests.released.results import Results
from tests.released.selection import RELEASES, Selection, of_this_tree, select
from tests.upgrade.releases import COMMITS
from tests.verify import voided
from tests.verify.readers import Readers

_COMPLETE = (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.NO_TESTS_COLLECTED)
_TABLE = "tests/contract/"
"""Its cells are in one file, but independent. So they are spread over the processes, and other tests go by file."""


def main() -> int:
    words = argparse.ArgumentParser(prog="python -m tests.released", description=__doc__, allow_abbrev=False)
    words.add_argument("--release", action="append", choices=RELEASES, help="only this one")
    words.add_argument("--newest", dest="release", action="store_const", const=RELEASES[:1], help="only the last one")
    words.add_argument("--files", nargs="+", default=["*"], help="only the tests that match, such as 'e2e/*'")
    words.add_argument("--changed", action="store_true", help="leave out the examples of the manual")
    words.add_argument("--quick", action="store_true", help="only the changed tests of the release's `make test`")
    words.add_argument("--list", action="store_true", help="name the tests, and do not run them")
    words.add_argument("--one-version", action="store_true", default=True, help="only on PostgreSQL 18 (the default)")
    words.add_argument("--all-versions", dest="one_version", action="store_false", help="also on the other versions")
    words.add_argument("--jobs", type=int, default=1, help="how many tests run side by side")
    asked, rest = words.parse_known_args()
    gc.disable()  # collections among a million syntax nodes would take half of the time
    os.environ.pop(voided.VARIABLE, None)  # it names today's tests
    summary, failed, later = [], False, of_this_tree()
    for release in asked.release or RELEASES:
        selection = select(release, COMMITS[release])
        wanted = changed(selection.fingerprints, later)
        if release == RELEASES[0] and not (asked.changed or asked.quick):
            wanted |= selection.examples
        if voided.GIVEN:  # only pages have changed since the last pass, and the release has its own, except for these
            wanted &= Readers(selection.sources).of({*voided.GIVEN.changed} & {*tree.OF_TODAY})
        later += [selection.fingerprints[test] for test in selection.to_run]
        run = Run(selection, wanted, asked, [*rest, "-m", "quick"] if asked.quick else rest)
        if asked.list:
            summary += [f"{release} {test}" for test in sorted(run.functions)]
            continue
        run.run()
        problems = run.problems()
        summary += [f"{release}: {'FAILED' if problems else 'passed'}", *run.figures(), *problems]
        failed = failed or bool(problems)
    print("\n".join(summary))
    return int(failed)


class Run:
    """Those *wanted* tests of one release that can run, and that the command line asks for."""

    def __init__(self, selection: Selection, wanted: set[str], asked: argparse.Namespace, words: list[str]) -> None:
        self._selection, self._asked, self._pytest_words = selection, asked, words
        self._release = selection.release
        self._results = Results(self._release, ROOT / "build/released" / self._release)
        self._errors: list[str] = []
        matching = {test for test in wanted if any(fnmatch(test, f"tests/{pattern}") for pattern in asked.files)}
        self._left_out = {
            test: why for test, why in (selection.internal | selection.not_run).items() if test in matching
        }
        self.functions = matching - self._left_out.keys()

    def run(self) -> None:
        results = self._results
        shutil.rmtree(results.directory, ignore_errors=True)
        results.directory.mkdir(parents=True)
        lines = (f"{test}: {why}\n" for test, why in sorted(self._left_out.items()))
        (results.directory / "left-out.txt").write_text("".join(lines))
        if not self.functions:
            return
        with tempfile.TemporaryDirectory(prefix="released-") as made:
            place = Path(made)
            place.chmod(0o755)
            (place / "broken.txt").touch()
            tree.unpack(self._release, COMMITS[self._release], place / "tree", place / "old")
            table = {function for function in self.functions if function.startswith(_TABLE)}
            self._pytest(place, self.functions - table, ())
            self._pytest(place, table, (), by_file=False)
            if cases := results.unexpected():
                self._pytest(place, set(map(function_of, cases)), results.cases("passed", "failed", "skipped") - cases)
            self._errors += [f"cannot collect {file}" for file in {*(place / "broken.txt").read_text().split()}]

    def problems(self) -> list[str]:
        found = [*self._errors, *(f"exceptions.py: {entry}" for entry in self._selection.wrong_entries())]
        found += [f"failed: {case}" for case in sorted(self._results.unexpected())]
        if not self._pytest_words:
            needless = self._results.needless_entries(self.functions)
            found += [f"exceptions.py: no test of {entry} has failed" for entry in needless]
        return [f"  {line}" for line in found]

    def figures(self) -> list[str]:
        results = self._results
        listed = results.cases("failed") - results.unexpected()
        lines = [
            f"{len(self.functions)} of {len(self._selection.fingerprints)} test functions were selected. "
            f"{len(self._left_out)} others have changed, but cannot run on this code",
            f"{len(results.cases('passed'))} cases passed, {len(listed)} failed as exceptions.py says, "
            f"{len(results.cases('skipped'))} were skipped",
            *(f"passed only when repeated: {case}" for case in sorted(results.unsteady())),
            f"results and left-out.txt: {results.directory.relative_to(ROOT)}",
        ]
        return [f"  {line}" for line in lines]

    def _pytest(self, place: Path, functions: Collection[str], done: Collection[str], *, by_file: bool = True) -> None:
        if not functions:
            return
        plan = {
            "functions": list(functions),
            "done": list(done),
            "one_version": self._asked.one_version,
            "old_package": str(place / "old"),
            "results": str(self._results.file),
            "broken": str(place / "broken.txt"),
        }
        (place / "plan.json").write_text(json.dumps(plan))
        env = os.environ | {PLAN: str(place / "plan.json")}
        files = sorted({function.partition("::")[0] for function in functions})
        jobs = min(self._asked.jobs, len(files)) if by_file else self._asked.jobs
        command = [sys.executable, "-m", "pytest", "-p", "released_plugin", "-q", "--tb=short", "--show-capture=no"]
        if jobs > 1:
            command += [f"-n{jobs}", *(["--dist=loadfile", "--no-loadscope-reorder"] if by_file else [])]
        print(f"release {self._release}: {len(functions)} test functions in {len(files)} files", flush=True)
        code = subprocess.call([*command, *self._pytest_words, *files], cwd=place / "tree", env=env)
        if code not in _COMPLETE:
            self._errors.append(f"pytest stopped with the exit code {code}")


if __name__ == "__main__":
    sys.exit(main())

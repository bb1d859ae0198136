"""Run the tests of the last two releases against this code. Further arguments go to pytest."""

import argparse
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

from supervisor.compatibility import VARIABLE
from tests.released import tree
from tests.released.names import ROOT
from tests.released.older import GUARDS
from tests.released.plugin import PLAN, function_of
from tests.released.results import Results
from tests.released.selection import LEAST_SHARE, RELEASES, Selection, of_this_tree, select
from tests.upgrade.releases import COMMITS

QUICK = ["testing/test_drain*", "testing/test_run*", "testing/test_enqueued*", "durable/test_failures*"]
_COMPLETE = (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.NO_TESTS_COLLECTED)


def main() -> int:
    words = argparse.ArgumentParser(prog="python -m tests.released", description=__doc__, allow_abbrev=False)
    words.add_argument("--release", action="append", choices=RELEASES, help="only this one, with all of its tests")
    words.add_argument("--newest", dest="release", action="store_const", const=RELEASES[:1], help="only the last one")
    words.add_argument("--files", nargs="+", default=["*"], help="only the tests that match, such as 'e2e/*'")
    words.add_argument("--changed", action="store_true", help="only the tests that this tree has changed or removed")
    words.add_argument("--quick", action="store_true", help="a part of about a minute")
    words.add_argument("--one-version", action="store_true", default=True, help="only on PostgreSQL 18 (the default)")
    words.add_argument("--all-versions", dest="one_version", action="store_false", help="also on the other versions")
    words.add_argument("--jobs", type=int, default=1, help="how many tests run side by side")
    asked, rest = words.parse_known_args()
    if asked.quick:
        asked.files = QUICK
    summary, failed = [], False
    if asked.files == ["*"] and not (asked.release or asked.changed or rest):
        command = [sys.executable, "-m", "pytest", "-q", "--one-version", "-n", str(asked.jobs), *GUARDS]
        failed = subprocess.run(command, cwd=ROOT).returncode != pytest.ExitCode.OK
        summary.append(f"stored databases, public surface and switches: {'FAILED' if failed else 'passed'}")
    covered = of_this_tree() if asked.changed else set()
    for release in asked.release or RELEASES:
        selection = select(release, COMMITS[release])
        run = Run(selection, selection.covered_by(covered), asked, rest)
        covered |= {selection.fingerprints[test] for test in selection.to_run}
        if run.functions:
            run.run()
            problems = run.problems()
            summary += [f"{release}: {'FAILED' if problems else 'passed'}", *run.figures(), *problems]
            failed = failed or bool(problems)
    print("\n".join(summary) or "No test matches.")
    return int(failed or not (summary or asked.changed))


class Run:
    """The tests of one release that the command line asks for, except those that are *covered* by another suite."""

    def __init__(self, selection: Selection, covered: set[str], asked: argparse.Namespace, words: list[str]) -> None:
        self._selection, self._covered, self._asked, self._pytest_words = selection, covered, asked, words
        self._release = selection.release
        self._results = Results(self._release, ROOT / "build/released" / self._release)
        self._errors: list[str] = []
        matching = {one for one in selection.to_run if any(fnmatch(one, f"tests/{it}") for it in asked.files)}
        self.functions = matching - covered

    def run(self) -> None:
        results = self._results
        shutil.rmtree(results.directory, ignore_errors=True)
        results.directory.mkdir(parents=True)
        left_out = self._selection.internal | self._selection.not_run
        left_out |= dict.fromkeys(self._covered, "a later suite has the same test")
        lines = (f"{test}: {why}\n" for test, why in sorted(left_out.items()))
        (results.directory / "left-out.txt").write_text("".join(lines))
        with tempfile.TemporaryDirectory(prefix="released-") as made:
            place = Path(made)
            place.chmod(0o755)
            (place / "broken.txt").touch()
            tree.unpack(self._release, COMMITS[self._release], place / "tree", place / "old")
            self._pytest(place, "upgraded", self.functions, ())
            for mode in ("upgraded", "setting"):
                if cases := results.open_failures():
                    others = results.cases("upgraded", "passed", "failed", "skipped") - cases
                    self._pytest(place, mode, set(map(function_of, cases)), others)
            self._errors += [f"cannot collect {file}" for file in {*(place / "broken.txt").read_text().split()}]

    def problems(self) -> list[str]:
        found = [*self._errors, *(f"exceptions.py: {one}" for one in self._selection.wrong_entries())]
        found += [f"failed: {case}" for case in sorted(self._results.open_failures())]
        if not self._pytest_words:
            needless = self._results.needless_entries(self.functions)
            found += [f"exceptions.py: no test of {entry} has failed" for entry in needless]
            if self._asked.files == ["*"] and self._share() < LEAST_SHARE:
                found.append(f"less than {LEAST_SHARE:.0%} ran. `make test-tools` installs what the skipped tests need")
        return [f"  {line}" for line in found]

    def figures(self) -> list[str]:
        results, selection = self._results, self._selection
        listed = results.cases("upgraded", "failed") - results.unexpected()
        explained = results.unexpected() - results.open_failures()
        lines = [
            f"of the {selection.public_count} test functions that call no internal code, {len(results.functions_run())}"
            f" ran, and a later suite has {len(self._covered)} ({self._share():.1%} together). "
            f"{len(selection.internal)} others call internal code",
            f"{len(results.cases('upgraded', 'passed'))} cases passed, {len(listed)} failed as exceptions.py says, "
            f"{len(results.cases('upgraded', 'skipped'))} were skipped",
            *(f"passed only when repeated: {case}" for case in sorted(results.unsteady())),
            *(f"failed twice, then passed with {VARIABLE}: {case}" for case in sorted(explained)),
            f"results and left-out.txt: {results.directory.relative_to(ROOT)}",
        ]
        return [f"  {line}" for line in lines]

    def _share(self) -> float:
        return len(self._results.functions_run() | self._covered) / self._selection.public_count

    def _pytest(self, place: Path, mode: str, functions: Collection[str], done: Collection[str]) -> None:
        plan = {
            "functions": list(functions),
            "done": list(done),
            "one_version": self._asked.one_version,
            "old_package": str(place / "old"),
            "results": str(self._results.file(mode)),
            "broken": str(place / "broken.txt"),
        }
        (place / "plan.json").write_text(json.dumps(plan))
        env = {name: value for name, value in os.environ.items() if name != VARIABLE} | {PLAN: str(place / "plan.json")}
        if mode == "setting":
            env[VARIABLE] = self._release
        files = sorted({one.partition("::")[0] for one in functions})
        jobs = min(self._asked.jobs, len(files))
        command = [sys.executable, "-m", "pytest", "-p", "released_plugin", "-q", "--tb=short", "--show-capture=no"]
        command += ["-n", str(jobs), "--dist", "loadfile", "--no-loadscope-reorder"] if jobs > 1 else []
        print(f"release {self._release}, {mode}: {len(functions)} test functions in {len(files)} files", flush=True)
        done_run = subprocess.run([*command, *self._pytest_words, *files], cwd=place / "tree", env=env)
        if done_run.returncode not in _COMPLETE:
            self._errors.append(f"pytest stopped with the exit code {done_run.returncode} in the mode {mode}")


if __name__ == "__main__":
    sys.exit(main())

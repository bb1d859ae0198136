"""Run the tests of earlier releases against this code. Further arguments go to pytest."""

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
from tests.released.plugin import PLAN, function_of
from tests.released.results import Results
from tests.released.selection import LEAST_SHARE, Selection, select
from tests.upgrade.releases import COMMITS

QUICK = ["testing/test_drain*", "testing/test_run*", "testing/test_enqueued*", "durable/test_failures*"]


def main() -> int:
    words = argparse.ArgumentParser(prog="python -m tests.released", description=__doc__, allow_abbrev=False)
    words.add_argument("--release", action="append", choices=COMMITS, help="only this one; may be repeated")
    words.add_argument(
        "--newest", dest="release", action="store_const", const=[*COMMITS][-1:], help="only the last one"
    )
    words.add_argument("--files", nargs="+", default=["*"], help="only the tests that match, such as 'e2e/*'")
    words.add_argument("--mode", choices=("upgraded", "new"), help="only on such databases")
    words.add_argument("--quick", action="store_true", help="a part of about a minute")
    words.add_argument("--one-version", action="store_true", help="only on PostgreSQL 18")
    words.add_argument("--resume", action="store_true", help="keep the earlier results, and run only what is open")
    words.add_argument("--jobs", type=int, default=1, help="how many tests run side by side")
    asked, rest = words.parse_known_args()
    if asked.quick:
        asked.files, asked.mode, asked.one_version = QUICK, asked.mode or "upgraded", True
    summary, failed, matched = [], False, False
    for release in asked.release or reversed(COMMITS):
        run = Run(select(release, COMMITS[release]), asked, rest)
        if run.functions:
            run.run()
            problems = run.problems()
            summary += [f"{release}: {'FAILED' if problems else 'passed'}", *run.figures(), *problems]
            failed, matched = failed or bool(problems), True
    print("\n".join(summary) if matched else "No test matches.")
    return int(failed or not matched)


class Run:
    """The tests of one release that the command line asks for."""

    def __init__(self, selection: Selection, asked: argparse.Namespace, pytest_words: list[str]) -> None:
        self._selection, self._asked, self._pytest_words = selection, asked, pytest_words
        self._release = selection.release
        self._modes = [asked.mode] if asked.mode else ["upgraded", "new"]
        self._results = Results(self._release, ROOT / "build/released" / self._release)
        self._errors: list[str] = []
        self.functions = {one for one in selection.to_run if any(fnmatch(one, f"tests/{it}") for it in asked.files)}

    def run(self) -> None:
        results = self._results
        if not self._asked.resume:
            shutil.rmtree(results.directory, ignore_errors=True)
        results.directory.mkdir(parents=True, exist_ok=True)
        left_out = sorted((self._selection.internal | self._selection.not_run).items())
        (results.directory / "left-out.txt").write_text("".join(f"{test}: {why}\n" for test, why in left_out))
        with tempfile.TemporaryDirectory(prefix="released-") as made:
            place = Path(made)
            place.chmod(0o755)
            (place / "broken.txt").touch()
            tree.unpack(self._release, COMMITS[self._release], place / "tree", place / "old")
            for mode in self._modes:
                self._pytest(place, mode, self.functions, results.settled(mode))
                self._repeat_failures(place, mode, mode)
                if mode == "new":
                    self._repeat_failures(place, mode, "setting")
            self._errors += [f"cannot collect {file}" for file in {*(place / "broken.txt").read_text().split()}]

    def problems(self) -> list[str]:
        found = [*self._errors, *(f"exceptions.py: {one}" for one in self._selection.wrong_entries())]
        for mode in self._modes:
            found += [f"failed on {mode} databases: {case}" for case in self._own(self._results.open_failures(mode))]
        if not self._asked.mode and not self._pytest_words:
            needless = self._results.needless_entries(self.functions)
            found += [f"exceptions.py: no test of {entry} has failed" for entry in needless]
            if self._asked.files == ["*"] and self._share() < LEAST_SHARE:
                found.append(f"less than {LEAST_SHARE:.0%} ran. `make test-tools` installs what the skipped tests need")
        return [f"  {line}" for line in found]

    def figures(self) -> list[str]:
        results, selection = self._results, self._selection
        lines = [
            f"{len(results.functions_run())} of the {selection.public_count} test functions that call no internal code "
            f"ran ({self._share():.1%}). {len(selection.internal)} others call internal code",
            f"results and left-out.txt: {results.directory.relative_to(ROOT)}",
        ]
        for mode in self._modes:
            listed = results.cases(mode, "failed") - results.unexpected(mode)
            lines.append(
                f"{mode} databases: {len(results.cases(mode, 'passed'))} cases passed, "
                f"{len(listed)} failed as exceptions.py says, {len(results.cases(mode, 'skipped'))} were skipped"
            )
            lines += [f"passed only when repeated: {case}" for case in self._own(results.unsteady(mode))]
            explained = results.unexpected(mode) - results.open_failures(mode)
            lines += [f"failed twice, then passed with {VARIABLE}: {case}" for case in self._own(explained)]
        return [f"  {line}" for line in lines]

    def _share(self) -> float:
        return len(self._results.functions_run()) / self._selection.public_count

    def _own(self, cases: set[str]) -> list[str]:
        return sorted(case for case in cases if function_of(case) in self.functions)

    def _repeat_failures(self, place: Path, failed_in: str, mode: str) -> None:
        if cases := self._own(self._results.open_failures(failed_in)):
            others = self._results.cases(failed_in, "passed", "failed", "skipped").difference(cases)
            self._pytest(place, mode, set(map(function_of, cases)), others)

    def _pytest(self, place: Path, mode: str, functions: Collection[str], done: Collection[str]) -> None:
        plan = {
            "functions": list(functions),
            "done": list(done),
            "one_version": self._asked.one_version,
            "old_package": str(place / "old") if mode == "upgraded" else None,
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
        command += ["-n", str(jobs), "--dist", "worksteal"] if jobs > 1 else []
        print(f"release {self._release}, {mode}: {len(functions)} test functions in {len(files)} files", flush=True)
        done_run = subprocess.run([*command, *self._pytest_words, *files], cwd=place / "tree", env=env)
        if done_run.returncode not in _COMPLETE:
            self._errors.append(f"pytest stopped with the exit code {done_run.returncode} in the mode {mode}")


_COMPLETE = (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.NO_TESTS_COLLECTED)

if __name__ == "__main__":
    sys.exit(main())

"""Runs the parts that have not passed yet, and writes the summary."""

import json
import os
import re
import shlex
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

from tests.verify.changes import keep_results
from tests.verify.parts import LONG_RUNS, Command, Part, Suite
from tests.verify.record import WHOLE_PART, PartRecord, Record, Result, tree_hash

_NOT_INHERITED: Final = ("SUPERVISOR_", "PYTEST_", "TEST_", "MAKEFLAGS", "ARGS")
"""Prefixes of the variables that could change which tests run, or point one at a real database."""


class SourceChanged(Exception):
    """A file was changed while a part ran."""


class Runner:
    """Verifies the files in *root*."""

    def __init__(self, root: Path, parts: Sequence[Part]) -> None:
        self._root = root
        self._parts = parts
        self._env = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(_NOT_INHERITED) or re.fullmatch(r"TEST_PG\d+_BIN", name)
        }
        self.record = Record(root)

    def keep_earlier_results(self) -> None:
        """Take over the results of other trees that still count."""
        self.record.note_environment()
        keep_results(self._root, self.record, self._parts)

    def run(self, only: Collection[str] = (), *, skipped_too: bool = False) -> bool:
        """Run all parts, or *only* these. Return whether none of them has failed."""
        pending = self._pending(only, skipped_too)
        self.record.complete.unlink(missing_ok=True)
        failed_again = {part: self._run_last_failures(part) for part in pending if isinstance(part, Suite)}
        for number, part in enumerate(pending, 1):
            with self._running(part, f"part {number} of {len(pending)}") as record:
                result = self._run_suite(part, failed_again[part]) if isinstance(part, Suite) else self._run(part)
            record.add(result)
            self.record.remember_failures(part.name)
            print(f"==== {part.name}: {result.outcome}", flush=True)
        if all(self.record.of(part.name).outcome() in ("passed", "skipped") for part in self._parts):
            self.record.complete.write_text(self.summary())
        return all(self.record.of(part.name).outcome() != "failed" for part in pending)

    def print_plan(self, only: Collection[str] = (), *, skipped_too: bool = False) -> bool:
        """Print what `run` would do, and run no test. Return whether the tests could be collected."""
        files = [self.record.of(part.name).file for part in self._parts]
        new = [file for file in files if not file.exists()]
        try:
            codes = {self._print_plan_of(part) for part in self._pending(only, skipped_too)}
        finally:
            for file in new:  # or the next tree would start from these results, which lack the repeated tests
                file.unlink(missing_ok=True)
        return codes <= {pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED}

    def summary(self) -> str:
        lines = [f"make verify, tree {self.record.tree[:12]}"]
        for part in self._parts:
            record = self.record.of(part.name)
            count = len(record.latest("passed").keys() - {WHOLE_PART})
            passed = f"  {count:,} tests passed" if count else ""
            lines.append(f"  {part.name:16}{record.outcome():11}{record.seconds() / 60:6.1f} min{passed}")
            lines += [f"      {line}" for line in _remarks(record)]
        lines += ["Not included:", *(f"  make {target:13}{reason}" for target, reason in LONG_RUNS.items())]
        return "\n".join(lines)

    def _pending(self, only: Collection[str], skipped_too: bool) -> list[Part]:
        """The parts to run, beginning with those that have failed."""
        self.keep_earlier_results()
        pending = [part for part in self._parts if (not only or part.name in only) and self._is_due(part, skipped_too)]
        pending.sort(key=lambda part: (0, isinstance(part, Suite)) if self.record.last_failures(part.name) else (1, 0))
        return pending

    def _print_plan_of(self, part: Part) -> int:
        if isinstance(part, Suite) and (done := self.record.of(part.name).latest("passed")):
            print(f"==== {part.name}: the number of tests to run in each file", flush=True)
            return self._pytest(part, ("--collect-only", "-q", *part.paths), 1, done=done)
        print(f"==== {part.name}: {part.command if isinstance(part, Command) else 'all tests'}", flush=True)
        return pytest.ExitCode.OK

    def _is_due(self, part: Part, skipped_too: bool) -> bool:
        record = self.record.of(part.name)
        return record.outcome() != "passed" or (skipped_too and bool(record.latest("skipped")))

    @contextmanager
    def _running(self, part: Part, progress: str) -> Iterator[PartRecord]:
        print(f"==== {part.name}: {progress}, at {time.strftime('%H:%M')}", flush=True)
        record, started = self.record.of(part.name), time.monotonic()
        record.add(Result(WHOLE_PART, "unfinished"))
        try:
            yield record
        finally:
            record.add(Result(WHOLE_PART, "unfinished", time.monotonic() - started))
            self.record.remember_failures(part.name)
            if tree_hash(self._root) != self.record.tree:
                record.file.unlink()
                raise SourceChanged(f"A file changed during the part {part.name}, so its results do not count.")

    def _run(self, part: Command) -> Result:
        if reason := part.reason_to_skip:
            return Result(WHOLE_PART, "failed" if os.environ.get("CI") else "skipped", reason=reason)
        record, listed = self.record.of(part.name), self.record.directory / "skipped.txt"
        listed.write_text("")
        env = self._env | {"TEST_SKIPPED_TO": str(listed)}
        if subprocess.call(shlex.split(part.command), cwd=self._root, env=env) != 0:
            return Result(WHOLE_PART, "failed")
        skipped = set(listed.read_text().splitlines())
        for test in skipped | record.latest("skipped").keys():
            record.add(Result(test, "skipped" if test in skipped else "passed"))
        return Result(WHOLE_PART, "passed")

    def _run_last_failures(self, suite: Suite) -> set[str]:
        """Return those that have failed again."""
        tests = self.record.last_failures(suite.name)
        files = sorted(file for file in {test.partition("::")[0] for test in tests} if (self._root / file).is_file())
        if not files:
            return set()
        with self._running(suite, "the last failures") as record:
            earlier = len(record.history())
            self._pytest(suite, files, min(suite.processes, len(files)), only=tests)
            return {result.test for result in record.history()[earlier:] if result.outcome == "failed"}

    def _run_suite(self, suite: Suite, failed_again: set[str]) -> Result:
        done = failed_again.union(self.record.of(suite.name).latest("passed"))
        code = self._pytest(suite, suite.paths, suite.processes, done=done)
        is_good = code == pytest.ExitCode.OK or (code == pytest.ExitCode.NO_TESTS_COLLECTED and done)
        return Result(WHOLE_PART, "passed" if is_good and not failed_again else "failed")

    def _pytest(
        self, suite: Suite, words: Sequence[str], processes: int, only: Collection[str] = (), done: Collection[str] = ()
    ) -> int:
        plan, record = self.record.directory / "plan.json", self.record.of(suite.name).file
        plan.write_text(json.dumps({"suite": suite.name, "record": str(record), "only": [*only], "done": [*done]}))
        command = [sys.executable, "-m", "pytest", "-q", f"--verify-plan={plan}"]
        command += ["-p", "tests.verify.plugin"]
        if processes > 1:
            command.append(f"-n{processes}")
            command += ["--maxschedchunk=1"] if suite.split_files else ["--dist=loadfile", "--no-loadscope-reorder"]
        return subprocess.call([*command, *words], cwd=self._root, env=self._env)


def _remarks(record: PartRecord) -> Iterator[str]:
    failures = (result.test or result.reason for result in record.latest("failed").values())
    yield from (f"failed: {failure}" for failure in sorted(filter(None, failures)))
    if repeated := record.passed_when_repeated():
        yield from (f"passed only when repeated: {test}" for test in sorted(repeated - {WHOLE_PART}) or ["this part"])
    skipped = Counter((test.partition("::")[0], result.reason) for test, result in record.latest("skipped").items())
    for (file, reason), count in sorted(skipped.items()):
        yield ": ".join(filter(None, (f"skipped {count} in {file}" if file else "skipped", reason)))

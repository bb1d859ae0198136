"""Run the tests of earlier releases against this code. Further arguments go to pytest."""

import argparse
import subprocess
import sys
import tempfile
from fnmatch import fnmatch
from pathlib import Path

from tests.released import tree
from tests.released.exceptions import EDITS, left_out, of_release
from tests.upgrade.releases import COMMITS

QUICK = ["testing/test_drain*", "testing/test_run*", "testing/test_enqueued*", "durable/test_failures*"]

_MIGRATES = "migrate(server.conninfo(making), schema=SCHEMA"


def main() -> int:
    words = argparse.ArgumentParser(prog="python -m tests.released", description=__doc__, allow_abbrev=False)
    words.add_argument("--release", action="append", choices=COMMITS, help="only this one; may be repeated")
    words.add_argument(
        "--newest", dest="release", action="store_const", const=[*COMMITS][-1:], help="only the last one"
    )
    words.add_argument("--files", nargs="+", default=["*"], help="only those that match, such as 'e2e/*'")
    words.add_argument("--quick", dest="files", action="store_const", const=QUICK, help="a part of about a minute")
    words.add_argument("--one-version", action="store_true", help="only on PostgreSQL 18")
    asked, rest = words.parse_known_args()
    rest += ["-k", "not pg15 and not pg16"] if asked.one_version else []
    codes = {release: _run(release, asked.files, rest) for release in asked.release or COMMITS}
    for release, code in codes.items():
        print(f"{release}: {'no file matches' if code is None else 'FAILED' if code else 'passed'}")
    return int(any(codes.values()) or set(codes.values()) == {None})


def _run(release: str, patterns: list[str], rest: list[str]) -> int | None:
    with tempfile.TemporaryDirectory(prefix="released-") as place:
        root, exceptions = Path(place), left_out(release)
        root.chmod(0o755)
        files = [one for one in tree.unpack(COMMITS[release], root) if one not in exceptions]
        files = [one for one in files if any(fnmatch(one, f"tests/{pattern}") for pattern in patterns)]
        if not files:
            return None
        exceptions += [test for file in files for test in tree.patching(root, file)]
        # The databases of the tests are new, and stand for ones that were upgraded from the release.
        upgraded = {"tests/support/database.py": (_MIGRATES, f"{_MIGRATES}, as_release={release!r}")}
        for name, texts in (upgraded | of_release(release, EDITS)).items():
            for old, new in zip(texts[::2], texts[1::2], strict=True):
                before, after = (root / name).read_text().split(old)
                (root / name).write_text(before + new + after)
        print(f"release {release}: {len(files)} files", flush=True)
        command = [sys.executable, "-m", "pytest", "-q", *rest, *(f"--deselect={one}" for one in exceptions), *files]
        return subprocess.run(command, cwd=root).returncode


if __name__ == "__main__":
    sys.exit(main())

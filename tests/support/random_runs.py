"""Runs a randomized test's command in a process of its own."""

import re
import subprocess
import sys

from tests.support.proc import OWN_SHARE
from tests.support.service import ROOT


def run(*words, module="tests.workflows"):
    """Run the command in a process of its own, since it ends a run that hangs by an alarm. Returns its figures."""
    done = subprocess.run(
        [sys.executable, "-m", module, *words],
        cwd=ROOT,
        capture_output=True,
        text=True,
        start_new_session=OWN_SHARE,
    )
    said = f"python -m {module} {' '.join(words)}\n{done.stdout}{done.stderr[-3000:]}"
    figures = {name: int(count) for name, count in re.findall(r"^(\w+) +(\d+)", done.stdout, re.MULTILINE)}
    return done.returncode, figures, said

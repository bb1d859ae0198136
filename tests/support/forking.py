"""For tests that fork. A pytest process has threads, so its fork could inherit a lock that nobody releases."""

import functools
import pickle
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path


def in_new_interpreter(test: Callable[..., None]) -> Callable[..., None]:
    """Run the decorated test in a process without other threads. Its arguments are pickled."""
    code = f"""if True:
        import pickle, sys
        from {test.__module__} import {test.__name__} as test
        test.__wrapped__(**pickle.load(sys.stdin.buffer))
    """

    @functools.wraps(test)
    def run(**arguments: object) -> None:
        command, root = [sys.executable, "-W", "default:This process", "-c", code], Path(__file__).parents[2]
        done = subprocess.run(command, input=pickle.dumps(arguments), cwd=root, stderr=subprocess.PIPE, check=False)
        assert (done.returncode, done.stderr) == (0, b""), done.stderr.decode()

    return run

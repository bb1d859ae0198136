"""Run a Python module, and note each change of its environment while other threads exist.

python -m tests.support.watched_environment FILE python -m MODULE ARGUMENT ...
"""

import os
import runpy
import sys
import threading

if __name__ == "__main__":
    file, _, _, module = sys.argv[1:5]
    seen = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    os.write(seen, b"watching\n")

    def look(event: str, arguments: tuple[object, ...]) -> None:
        if event in ("os.putenv", "os.unsetenv") and threading.active_count() > 1:
            os.write(seen, f"{event} {arguments[0]!r} in {threading.current_thread().name}\n".encode())

    sys.addaudithook(look)
    sys.argv = sys.argv[4:]
    runpy.run_module(module, run_name="__main__", alter_sys=True)

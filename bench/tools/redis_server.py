"""A Redis on loopback that keeps nothing on disk, for comparisons with Celery."""

import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.tools.ports import free_port


@contextmanager
def redis_server() -> Iterator[int]:
    """Run it during the block, and yield its port."""
    if shutil.which("redis-server") is None:
        raise SystemExit("redis-server is missing: apt install redis-server")
    port = free_port()
    with tempfile.TemporaryDirectory() as home:
        (log := Path(home, "log")).touch()
        words = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "", "--logfile", str(log)]
        with subprocess.Popen(words, cwd=home) as process:
            try:
                while "Ready to accept" not in log.read_text():
                    if process.poll() is not None:
                        raise RuntimeError(f"Redis has ended: {log.read_text()}")
                    time.sleep(0.05)
                yield port
            finally:
                process.terminate()

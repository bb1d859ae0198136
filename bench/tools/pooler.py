"""PgBouncer in transaction mode, in front of one database of the bench's server."""

import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import psycopg

from bench.tools.ports import free_port
from supervisor.core.db.embedded.installation import server_account

_CONFIG: Final = """
[databases]
app = host={info.host} port={info.port} dbname={info.dbname} user={info.user} {password}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
pool_mode = transaction
default_pool_size = {size}
max_client_conn = 1000
"""
_START_TIMEOUT_S: Final = 30.0


@contextmanager
def pooler(info: psycopg.ConnectionInfo, size: int) -> Iterator[str]:
    """Run a pooler with *size* sessions for the database of *info*, and yield its URL."""
    port, account = free_port(), server_account()
    password = f"password={info.password}" if info.password else ""
    with tempfile.TemporaryDirectory(prefix="bench-pooler-") as folder:
        Path(folder).chmod(0o755)
        Path(folder, "pooler.ini").write_text(_CONFIG.format(info=info, password=password, port=port, size=size))
        command = ["pgbouncer", "-q", "pooler.ini"]
        with subprocess.Popen(command, cwd=folder, user=account.uid if account else None) as process:
            try:
                _wait_for(url := f"postgresql://{info.user}@127.0.0.1:{port}/app")
                yield url
            finally:
                process.kill()


def _wait_for(url: str) -> None:
    deadline = time.monotonic() + _START_TIMEOUT_S
    while True:
        try:
            psycopg.connect(url).close()
            return
        except psycopg.OperationalError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.02)

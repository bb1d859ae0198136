"""Runs jobs on an embedded PostgreSQL with whatever is installed: every module imports, the service starts and stops.

    python scripts/smoke.py

It needs nothing but the package with its extras. Any failure ends it with an error. It does not measure speed.
"""

import importlib
import json
import os
import pkgutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from urllib.request import urlopen

import psycopg

import supervisor
from supervisor.core.db.embedded.server import EmbeddedPostgres

HANDLERS = """
from supervisor import Job, handler

@handler("smoke.async")
async def later(n: int) -> None: ...

@handler("smoke.thread")
def at_once(n: int) -> None: ...

@handler("smoke.written", result_for=60)
async def written(job: Job, n: int) -> int:
    async with job.transaction() as conn:
        await conn.execute("insert into written values (%s)", (n,))
    return n
"""
KINDS = ("smoke.async", "smoke.thread", "smoke.written")
EACH = 20
DEADLINE_S = 60.0
# These modules import an optional library, or run a program when they are imported.
LEFT_OUT = (
    "supervisor.core.adapters.", "supervisor.celery", "supervisor.django", "supervisor.flask",
    "supervisor.pydantic_ai", "supervisor.service.worker.frameworks.django_", "supervisor.sqlalchemy",
    "supervisor.testing.pytest",
)  # fmt: skip


def import_all() -> int:
    """Import each module of the package, and return their number."""
    names = [found.name for found in pkgutil.walk_packages(supervisor.__path__, "supervisor.")]
    wanted = [name for name in names if not name.startswith(LEFT_OUT) and not name.endswith("__main__")]
    for name in wanted:
        importlib.import_module(name)
    return len(wanted)


def run_jobs(url: str, home: Path) -> None:
    """Add jobs, run a service until they are done, and stop it."""
    (home / "smoke_jobs.py").write_text(HANDLERS)
    env = {
        **{key: value for key, value in os.environ.items() if not key.startswith(("SUPERVISOR_", "PG"))},
        "PYTHONPATH": str(home),
        "SUPERVISOR_DATABASE_URL": url,
        "SUPERVISOR_HANDLERS": "smoke_jobs",
        "SUPERVISOR_HEALTH_PORT": "auto",
        "SUPERVISOR_RUN_DIR": str(home / "run"),
        "SUPERVISOR_LOG_FORMAT": "json",
    }
    command = [sys.executable, "-m", "supervisor"]
    subprocess.run([*command, "migrate"], env=env, check=True, cwd=home)
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute("create table written (n int)")
        for kind in KINDS:
            for n in range(EACH):
                supervisor.enqueue(conn, kind, {"n": n})
        with (home / "log").open("w+") as log:
            service = subprocess.Popen([*command, "run"], env=env, stderr=log, cwd=home)
            try:
                until = time.monotonic() + DEADLINE_S
                while conn.execute("select count(*) from supervisor.jobs where status = 'done'").fetchone() != (
                    len(KINDS) * EACH,
                ):
                    if service.poll() is not None or time.monotonic() > until:
                        log.seek(0)
                        sys.exit(f"the jobs were not done within {DEADLINE_S:g} s:\n{log.read()}")
                    time.sleep(0.1)
                log.seek(0)
                [ready] = [line for line in map(json.loads, log) if line["event"] == "supervisor.ready"]
                with urlopen(f"http://127.0.0.1:{ready['health_port']}/metrics", timeout=10) as page:
                    assert b"supervisor_" in page.read()
                subprocess.run([*command, "status"], env=env, check=True, cwd=home, stdout=subprocess.DEVNULL)
            finally:
                service.terminate()
                code = service.wait(DEADLINE_S)
        assert conn.execute("select count(*) from written").fetchone() == (EACH,)
    if code != 0:
        sys.exit(f"the service ended with {code}")


if __name__ == "__main__":
    count = import_all()
    with tempfile.TemporaryDirectory() as made, EmbeddedPostgres() as server:
        os.chmod(made, 0o711)  # noqa: S103 - the server's account must be able to enter it
        run_jobs(server.start(Path(made) / "pg"), Path(made))
    print(f"{count} modules import, {len(KINDS) * EACH} jobs ran, and the service stopped with code 0")

"""Does the work of shop/ beside one library, in plain Python and in a worker, and compares the effects."""

import contextlib
import select
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from supervisor.core.runtime import exit_codes
from tests.support.jobs import enqueue
from tests.support.packages import ROOT, run
from tests.support.service import Service

ORDERS = ("before", "import", "hook")
"""When the library is loaded: at the start of each Python, with the handlers, or in a start hook."""
PIECES = {
    "plain": ("threads", "pools", "branches", "programs", "logs"),
    "async": ("tasks", "async_branches", "beside_the_loop"),
}
FORMS = ("bare", "job", "steps")


@contextlib.contextmanager
def silenced():
    """Variables with which ddtrace sends nothing. Its only addresses are sockets of this test, which must stay idle."""
    senders = (
        "INSTRUMENTATION_TELEMETRY",
        "REMOTE_CONFIGURATION",
        "CRASHTRACKING",
        "CODE_ORIGIN_FOR_SPANS",
        "SYMBOL_DATABASE_UPLOAD",
        "TRACE_STATS_COMPUTATION",
    )
    with (
        tempfile.TemporaryDirectory() as place,
        socket.create_server(f"{place}/agent", family=socket.AF_UNIX) as agent,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as statsd,
    ):
        statsd.bind(f"{place}/statsd")
        addresses = {"DD_TRACE_AGENT_URL": f"unix://{place}/agent", "DD_DOGSTATSD_URL": f"unix://{place}/statsd"}
        yield addresses | {f"DD_{name}_ENABLED": "false" for name in senders}
        assert select.select([agent, statsd], [], [], 0)[0] == []


def without_source(python, package):
    run(python, "-m", "compileall", "-q", "-b", package)
    for source in package.rglob("*.py"):
        source.unlink()


def compare(db, place, neighbour, order, *, python=None, compiled=False):
    """*python* has the product installed; None takes this tree. The application lies where installed packages do."""
    packages = place / "site-packages"
    shutil.copytree(Path(__file__).with_name("shop"), packages / "shop", ignore=shutil.ignore_patterns("__pycache__"))
    if compiled:
        without_source(python or sys.executable, packages / "shop")
    if order == "before":
        (packages / "sitecustomize.py").write_text("from shop.neighbour import loaded\nloaded()")
    with silenced() as silent:
        given = {"NEIGHBOUR": neighbour, "LOADED": order, "EFFECTS": str(place), "PYTHONPATH": str(packages)}
        where = {"root": place, "python": python} if python else {"root": ROOT}
        one = Service(db, handlers="shop.jobs", processes=1, concurrency=1, env=given, **where)
        one.env = {name: text for name, text in one.env.items() if not name.startswith(("DD_", "OTEL_", "SENTRY_"))}
        one.env |= silent
        subprocess.run([python or sys.executable, "-m", "shop.work"], env=one.env, cwd=place, check=True, timeout=90)
        for sort, pieces in PIECES.items():
            for piece in pieces:
                enqueue(db, f"{sort}.bare", {"piece": piece}, max_attempts=1)
                for form in FORMS[1:]:
                    enqueue(db, f"{sort}.job", {"piece": piece, "form": form}, max_attempts=1)
        with one:
            one.wait_ready(90)
            db.wait_for("select count(*)::int from supervisor.jobs where status in ('queued', 'running')", 0, 60)
            assert one.stop() == exit_codes.OK
    assert db.rows("select payload, last_error from supervisor.jobs where status <> 'done'") == []
    assert one.events("patch.broken") == []
    files = [place / f"{piece}.{form}" for pieces in PIECES.values() for piece in pieces for form in FORMS]
    in_python = {file.name: file.with_suffix(".python").read_text() for file in files}
    assert {file.name: file.read_text() for file in files} == in_python

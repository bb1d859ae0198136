"""What the faults act on: a server, the supervisors on it, each behind a proxy of its own."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
import time
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

import psycopg

from bench.tools.ageing import KEEP, Size, age
from tests.chaos import keys, load
from tests.chaos.disk import Disk
from tests.chaos.imported import AT_IMPORT
from tests.support import faketime, proc
from tests.support.database import Database
from tests.support.proxy import Proxy
from tests.support.servers import Server
from tests.support.service import Service

_HANDLERS = "tests.chaos.handlers,tests.chaos.imported,tests.workflows.programs.handlers"
_READY_WITHIN_S = 60


@dataclass
class Node:
    """One supervisor, restarted when it is gone."""

    name: str
    service: Service
    proxy: Proxy
    settings: dict[str, Any]
    clock: Path | None = None
    """Where its wall clock's error is read from, at its next start; None for a true clock."""
    at_import: bool = False
    """Whether its handlers open a pool and a thread when they are imported, at its next start."""
    past: list[Service] = field(default_factory=list)


class World:
    """Server, nodes and the record of what was done to them."""

    def __init__(
        self, server: Server, *, nodes: int, processes: int, concurrency: int, lease_s: float, aged: Size | None = None
    ) -> None:
        self.server = server
        self.lease_s = lease_s
        self.db = Database.create(server)
        self.disk: Disk | None = None
        self.no_disk = ""
        try:
            self.disk = Disk(server)
        except OSError as error:
            self.no_disk = str(error)
        else:
            self.disk.hold(self.db)
        if aged:
            with self.db.connect() as conn:
                age(conn, aged)
                conn.execute("vacuum analyze")
        self.db.execute(load.SCHEMA)
        self.db.execute(keys.SCHEMA)
        self.nodes: list[Node] = []
        self.record: list[dict[str, Any]] = []
        self.began = time.monotonic()
        self.began_at = self.now()
        self.stops = 0
        """How many stops were checked for jobs that were left running."""
        self.left_running: list[Any] = []
        self.sleeps = 0
        """How many sleeps of all supervisors were checked for living workers that lost their leases."""
        self.robbed: list[Any] = []
        for number in range(nodes):
            proxy = Proxy(self.db.conninfo).start()
            settings = {
                "processes": processes,
                "concurrency": concurrency,
                "prefetch": concurrency,
                "lease_s": lease_s,
                "reap_every_s": 0.5,
                "retry_base_s": 0.05,
                "retry_cap_s": 1.0,
                "drain_timeout_s": 3.0,
                "statement_timeout_s": 2.0,
                "connect_timeout_s": 2.0,
                "poll_every_s": 2.0,
                "pool_size": 2,
                "restart_budget": 1000,
                "name": f"node{number}",
                "run_dir": tempfile.mkdtemp(prefix="chaos-run-", dir="/tmp"),
                "database_url": proxy.conninfo,
                **(KEEP if aged else {}),
            }
            self.nodes.append(Node(f"node{number}", self._service(settings), proxy, settings))
        for node in self.nodes:
            node.service.start()
        for node in self.nodes:
            node.service.wait_ready(60)

    def _service(self, settings: dict[str, Any], clock: Path | None = None, at_import: bool = False) -> Service:
        env = faketime.environment(clock) if clock is not None else {}
        if at_import:
            env[AT_IMPORT] = "1"
        return Service(self.db, handlers=_HANDLERS, env=env, **settings)

    def clock_file(self, node: Node) -> Path:
        """A file for the error of *node*'s clock."""
        fd, name = tempfile.mkstemp(prefix=f"chaos-clock-{node.name}-")
        os.close(fd)
        return Path(name)

    def note(self, fault: str, **facts: Any) -> None:
        """Record a fault with the seconds since the start."""
        self.record.append({"at_s": round(time.monotonic() - self.began, 2), "fault": fault, **facts})

    # -- processes

    def workers(self, node: Node) -> list[int]:
        """The living workers' pids of *node*: the fork server's children."""
        return [p.pid for p in node.service.processes() if self._kind(p) == "worker"]

    def fork_server(self, node: Node) -> int | None:
        return next((p.pid for p in node.service.processes() if self._kind(p) == "forkserver"), None)

    def _kind(self, process: proc.Process) -> str:
        line = proc.command_line(process.pid)
        if "forkserver" not in line:
            return "other"
        parent = proc.look(process.pid)
        above = proc.command_line(parent.parent) if parent is not None else ""
        return (
            "worker"
            if "forkserver" in above or (parent is not None and parent.parent in (1, os.getpid()))
            else "forkserver"
        )

    def revive(self) -> None:
        """Start a supervisor in place of one that is gone."""
        for node in self.nodes:
            if not node.service.alive:
                node.past.append(node.service)
                node.service = self._service(node.settings, node.clock, node.at_import)
                node.service.start()

    def at_work(self) -> list[Node]:
        """The supervisors whose workers have been ready; one that is starting is none."""
        return [node for node in self.nodes if node.service.alive and node.service.events("supervisor.ready")]

    def wait_at_work(self, until: float) -> None:
        """Wait for one of them, but not longer than *until* (monotonic)."""
        overdue_at = time.monotonic() + _READY_WITHIN_S
        while not self.at_work() and time.monotonic() < until:
            if time.monotonic() > overdue_at:  # or else the rest of the run would have no faults, and be called clean
                raise TimeoutError(f"no supervisor has become ready within {_READY_WITHIN_S} s")
            self.revive()
            time.sleep(0.05)

    def signal_tree(self, node: Node, sig: signal.Signals) -> None:
        for process in node.service.processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(process.pid, sig)

    def pause(self, nodes: list[Node], seconds: float) -> None:
        """Stop every process of *nodes* for a while, as a machine does that sleeps."""
        for node in nodes:
            self.signal_tree(node, signal.SIGSTOP)
        time.sleep(seconds)
        for node in nodes:
            self.signal_tree(node, signal.SIGCONT)

    def exit_code(self, node: Node, deadline_s: float) -> int | None:
        """The exit code of a stopping supervisor, or None if it does not exit in time."""
        try:
            return node.service._running_process().wait(deadline_s)
        except subprocess.TimeoutExpired:
            return None

    def sessions_of(self, node: Node) -> int | None:
        """The supervisor's id in the table `parent`, or None before its first heartbeat."""
        found = self.db.rows("select id from supervisor.parent where pid = %s", [node.service.parent_pid])
        return int(found[-1][0]) if found else None

    def held_by(self, parent: int) -> list[tuple[Any, ...]]:
        """Jobs that workers of a supervisor hold: id, kind, token, how its session was closed."""
        return self.db.rows(
            "select j.id, j.kind, j.claims, s.closed_as from supervisor.job j"
            " join supervisor.session s on s.id = j.lease where s.parent = %s",
            [parent],
        )

    def reaped_asleep(self, workers: list[int], slept_at: datetime, woke_at: datetime) -> list[tuple[Any, ...]]:
        """Sessions of these living workers that passed in that time and were reaped after it: name, pid, when."""
        return self.db.rows(
            "select distinct s.name, r.pid, s.expires_at, s.closed_at from supervisor.session s"
            " join chaos_run r on r.session = s.id and r.pid = any(%s)"
            " where s.closed_as = 'reaped' and s.expires_at between %s and %s and s.closed_at > %s",
            [workers, slept_at, woke_at, slept_at],
        )

    # -- the database

    def now(self) -> datetime:
        """The database's time."""
        found: datetime = self.db.value("select clock_timestamp()")
        return found

    def server_processes(self) -> list[int]:
        """The server's postmaster, and after it all that it has forked."""
        return [self.server.pid, *(child.pid for child in proc.children(self.server.pid))]

    def admin(self, sql: str, parameters: tuple[object, ...] = ()) -> list[tuple[Any, ...]]:
        """Run a statement as superuser in the chaos database."""
        with psycopg.connect(self.server.superuser_conninfo(self.db.name), autocommit=True) as conn:
            done = conn.execute(sql.encode(), parameters)
            return done.fetchall() if done.description else []

    def calm(self) -> None:
        """End every lasting fault."""
        if self.disk is not None:
            self.disk.free()
        self.server.start()
        self.admin("alter role supervisor_test reset all")
        self.server.execute(f"alter database {self.db.name} connection limit -1")
        for node in self.nodes:
            node.proxy.thaw()
            node.proxy.end_stranded()  # else handlers' own statements wait for ever, as they were written to
            node.proxy.lose(None)
            node.proxy.delay_s = 0.0
            node.proxy.refuse = lambda _: False
            self.signal_tree(node, signal.SIGCONT)

    def abandon(self) -> None:
        """End whatever still runs; without effect after `close`."""
        for node in self.nodes:
            for service in (*node.past, node.service):
                service._stopped = False
                service.close()
            shutil.rmtree(node.settings["run_dir"], ignore_errors=True)

    def close(self) -> list[Service]:
        """Stop the supervisors; every service there was, for its log."""
        services = []
        for node in self.nodes:
            if node.service.alive:
                node.service.stop(signal.SIGTERM, 60)
            services += [*node.past, node.service]
        for service in services:
            service._stopped = False  # processes of killed parents may still be leaving
            service.close()
        for node in self.nodes:
            node.proxy.close()
            if node.clock is not None:
                node.clock.unlink(missing_ok=True)
        return services

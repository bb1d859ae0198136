"""Creates, starts and stops one PostgreSQL cluster, using the programs of the extra `embedded`.

    make (initdb, once) -> start (pg_ctl, or find it running) -> stop

Its home directory holds `cluster/` with the data, `postgres.log`, and the socket. If the path does not suit a socket,
the socket is elsewhere.

Always true: a process that creates, starts or stops the cluster holds the lock of the home directory (server.py), so
only one of these happens at a time. Files that a killed postmaster left behind never prevent a start.
"""

import contextlib
import os
import shlex
import shutil
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import quote

import psycopg

from supervisor.core.db.embedded.installation import Account, AsUser
from supervisor.core.runtime.platform.processes import command_line
from supervisor.errors import DatabaseUnavailable, SettingsInvalid

START_DEADLINE_S: Final = 60.0  # crash recovery included
STOP_DEADLINE_S: Final = 20
PORT: Final = 5432  # names the socket file only; no TCP port is opened
_NO_PID: Final = 2**22 + 1  # above the largest pid a Linux kernel gives


@dataclass(frozen=True, slots=True)
class Cluster:
    """A cluster: where it is, which programs run it, and under which account."""

    home: Path
    socket_dir: Path
    version: int
    programs: Path
    account: Account | None

    @property
    def conninfo(self) -> str:
        """The URI of the database `postgres` on the server's socket."""
        return self.database_url("postgres")

    def database_url(self, database: str) -> str:
        """The URI of *database* on the server's socket."""
        return (
            f"postgresql://postgres@/{quote(database, safe='')}?host={quote(str(self.socket_dir), safe='')}&port={PORT}"
        )

    @property
    def data(self) -> Path:
        return self.home / "cluster"

    @property
    def log_path(self) -> Path:
        return self.home / "postgres.log"

    def make(self) -> None:
        """Create the cluster if necessary. It is renamed into place last, so a killed initdb leaves no broken one."""
        if (version_file := self.data / "PG_VERSION").exists():
            if (actual := version_file.read_text().strip()) != str(self.version):
                problem = f"{self.home} holds a cluster of PostgreSQL {actual}, not {self.version}"
                raise SettingsInvalid([f"{problem}: choose another directory"])
            return
        staging_dir = self.home / "cluster.new"
        shutil.rmtree(staging_dir, ignore_errors=True)
        # Trust is safe here: connections can only use a socket in a directory of mode 0700.
        options = "-U postgres --auth=trust --encoding=UTF8 --locale=C --no-instructions"
        result = self._run("initdb", "-D", str(staging_dir), *options.split())
        if result.returncode != 0:
            raise DatabaseUnavailable(f"initdb failed for the embedded server: {_tail(result.stderr)}", 0.0)
        staging_dir.rename(self.data)

    def start(self) -> bool:
        """Start the server if necessary. Return whether it was already running."""
        started_at = time.monotonic()
        deadline = started_at + START_DEADLINE_S
        while True:
            # Connect first: a server may answer although its pid is not visible in this container.
            if self.answers():
                return True
            postmaster_pid = self.postmaster()
            if postmaster_pid is None:
                log_offset = self._log_size()
                result = self._pg_ctl(
                    "start", "-w", "-t", str(int(START_DEADLINE_S)), "-l", str(self.log_path),
                    "-o", f"-h '' -p {PORT} -k {shlex.quote(str(self.socket_dir))}",
                )  # fmt: skip
                if result.returncode == 0 and self.answers():
                    return False
                # After a postmaster is killed, its backends live on for a moment and hold its shared memory.
                output = self._log_since(log_offset)
                if "shared memory block" not in output or time.monotonic() > deadline:
                    seconds = round(time.monotonic() - started_at, 1)
                    raise DatabaseUnavailable(
                        f"the embedded server did not start: {_tail(output or result.stderr)}", seconds
                    )
            elif time.monotonic() > deadline:
                raise DatabaseUnavailable(
                    f"the embedded server (pid {postmaster_pid}) does not answer: {_tail(self._log_since(0))}",
                    START_DEADLINE_S,
                )
            time.sleep(0.05)

    def stop(self) -> None:
        """Disconnect all clients and shut the server down. It is no error if it does not run."""
        self._pg_ctl("stop", "-w", "-m", "fast", "-t", str(STOP_DEADLINE_S))
        if self.socket_dir != self.home:
            with contextlib.suppress(OSError):
                self.socket_dir.rmdir()

    def postmaster(self) -> int | None:
        """Return the pid of this cluster's running postmaster, or None.

        A killed postmaster leaves its pid file behind. If the pid now belongs to a zombie or another program, as is
        common in containers, PostgreSQL would refuse to start. So this overwrites it with an impossible pid. The file
        is kept because it identifies the shared memory, through which a new postmaster detects surviving backends.
        """
        file = self.data / "postmaster.pid"
        try:
            pid = int(file.read_text().split("\n", 1)[0])
            os.kill(pid, 0)
        except OSError, ValueError:
            return None  # no file, or the process is dead: PostgreSQL then removes the file itself
        command = command_line(pid)
        if command == "" or (command is not None and str(self.data) in command):
            return pid
        for stale in (file, self.socket_dir / f".s.PGSQL.{PORT}.lock"):
            with contextlib.suppress(FileNotFoundError):
                stale.write_text("\n".join([str(_NO_PID), *stale.read_text().split("\n")[1:]]))
        return None

    def answers(self) -> bool:
        """Whether a server answers on the socket, and runs this cluster."""
        try:
            with psycopg.connect(self.conninfo, connect_timeout=2, autocommit=True) as conn:
                row = conn.execute("show data_directory").fetchone()
        except psycopg.OperationalError:
            return False
        return row is not None and Path(row[0]) == self.data

    def _log_size(self) -> int:
        with contextlib.suppress(OSError):
            return self.log_path.stat().st_size
        return 0

    def _log_since(self, offset: int) -> str:
        """Return the server's log after the first *offset* bytes; empty if there is no log."""
        with contextlib.suppress(OSError), self.log_path.open("rb") as file:
            # Only the end is needed, and the log may be months old and large.
            file.seek(max(offset, self._log_size() - 64_000))
            return file.read().decode(errors="replace")
        return ""

    def _pg_ctl(self, *args: str) -> subprocess.CompletedProcess[str]:
        return self._run("pg_ctl", args[0], "-D", str(self.data), *args[1:])

    def _run(self, program: str, *args: str) -> subprocess.CompletedProcess[str]:
        env = {key: value for key, value in os.environ.items() if not key.startswith(("PG", "LC_", "LANG"))}
        argv = [str(self.programs / program), *args]
        # Output goes to a file, not to a pipe: the server would keep the pipe open, and we would wait until it ends.
        with tempfile.TemporaryFile("w+", errors="replace") as output:
            as_user = self.account.as_user() if self.account else AsUser(user=None, group=None, extra_groups=None)
            code = subprocess.call(
                argv, env=env, cwd="/", stdin=subprocess.DEVNULL, stdout=output, stderr=output, **as_user
            )
            output.seek(0)
            return subprocess.CompletedProcess(argv, code, "", output.read())


def _tail(text: str) -> str:
    return " / ".join(text.strip().splitlines()[-4:])[-400:] or "it printed nothing"

"""What all benches share: a server, its databases, facts about the machine, and measuring in turns.

    with opened(options, say) as ground:
        with ground.database("service_1") as url: ...

Always true: compared cases take turns, and their order is reversed each round, because a machine's speed drifts.
"""

import argparse
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg

from bench.tools import machine
from bench.tools.report import Say
from bench.tools.server import BenchServer
from bench.tools.service import BenchService
from supervisor.core.runtime.platform.cgroup import usable_cpus

Conn = psycopg.Connection[Any]


@dataclass(frozen=True, slots=True)
class Ground:
    """A running server, and what was found about it and the machine."""

    server: BenchServer
    machine: dict[str, Any]
    postgresql: dict[str, str]

    @contextmanager
    def database(self, name: str, *, schema: bool = True) -> Iterator[str]:
        """Yield the URI of a database that exists inside the block. It is migrated if *schema* is true."""
        url = self.server.create(name, schema=schema)
        try:
            yield url
        finally:
            self.server.drop(name)

    def facts(self) -> dict[str, Any]:
        """The machine and the server's settings, for the JSON output."""
        return {"machine": self.machine, "postgresql": self.postgresql}

    def where(self) -> str:
        """The machine and the server in a few words, for a report's summary line."""
        return (
            f"{self.machine['cores']} cores shared with PostgreSQL {self.postgresql['server_version']}, "
            f"fsync {self.postgresql['fsync']}"
        )


def server_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that every bench with a server has."""
    parser.add_argument("--dir", type=Path, metavar="DIR", help="where the server's files go (default: temporary)")
    parser.add_argument("--full", action="store_true", help="use the sizes of the targets; needs more time and disk")


def processes_option(parser: argparse.ArgumentParser) -> None:
    """Add the option for the number of workers. Its default is the product's."""
    parser.add_argument(
        "--processes", type=int, default=usable_cpus(), metavar="N", help="workers (default: one per CPU)"
    )


@contextmanager
def opened(options: argparse.Namespace, say: Say) -> Iterator[Ground]:
    """Start a server for the bench, and print the machine and the server's settings."""
    with BenchServer(options.dir) as server:
        ground = Ground(server, machine.facts(server.home), server.settings())
        say(machine.written(ground.machine))
        if ground.machine["load_1min"] > 0.25 * ground.machine["cores"]:
            say("other processes are loading this machine: the figures will be worse, and the ratios uncertain")
        say("PostgreSQL " + ", ".join(f"{key} {value}" for key, value in ground.postgresql.items()))
        yield ground


def in_turns[T](names: Sequence[str], rounds: int, measure: Callable[[str, int], T]) -> dict[str, list[T]]:
    """Measure each of *names* once a round, in an order that is reversed each time."""
    found: dict[str, list[T]] = {name: [] for name in names}
    for number in range(1, rounds + 1):
        for name in names if number % 2 else reversed(names):
            found[name].append(measure(name, number))
    return found


def row(conn: Conn, statement: str, parameters: Sequence[object] | None = None) -> Any:
    """Run a query and return its only row."""
    found = conn.execute(statement.encode(), parameters).fetchone()
    assert found is not None
    return found


def until(conn: Conn, service: BenchService | None, question: str, deadline_s: float, every_s: float = 0.05) -> None:
    """Repeat the query *question* until it returns true.

    Raises:
        RuntimeError: the service has exited, or the time is over.
    """
    deadline = time.monotonic() + deadline_s
    while not row(conn, question)[0]:
        if service is not None:
            service.check()
        if time.monotonic() > deadline:
            raise RuntimeError(f"still false after {deadline_s:g} s: {question}: {service.tail() if service else ''}")
        time.sleep(every_s)


def until_empty(conn: Conn, service: BenchService, last: int, deadline_s: float) -> None:
    """Wait until no job is left. Until the job *last* is gone, ask only for its id, which costs next to nothing."""
    until(conn, service, f"select not exists (select from supervisor.job where id = {last})", deadline_s, 0.01)
    until(conn, service, "select not exists (select from supervisor.job)", deadline_s, 0.01)

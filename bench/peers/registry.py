"""The peers by name: packages, program, and how many processes do best on two cores."""

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final, Literal


@dataclass(frozen=True, slots=True)
class Peer:
    """Another queue, or a bare loop.

    Attributes:
        kind: "here" runs in the environment of the benches. "python" and "node" get their own.
        program: A module of this package, or a file beside it.
        packages: From PyPI or npm.
        left: A query for the number of jobs that are not finished.
        processes, concurrency: Its workers in `drain`, and what each runs at once.
        bulk: The maximum number of jobs in one bulk call.
        durable: Its jobs have steps; only the benches `workflows`, `answers` and `steps` run it.
        django: It runs Django's tasks; only the bench `features` runs it.
        redis: Its broker is Redis; `drain` and `latency` do not run it.
        keeps: It keeps finished jobs, as it is set up here. pgqueuer does not: its log has no payloads.
    """

    name: str
    kind: Literal["here", "python", "node"]
    program: str
    left: str = ""
    packages: tuple[str, ...] = ()
    processes: int = 4
    concurrency: int = 50
    bulk: int = 10_000
    durable: bool = False
    django: bool = False
    redis: bool = False
    keeps: bool = False


_ALL: Final = (
    Peer("bare", "here", "bare", "select count(*) from plain_job"),
    Peer("plain", "here", "plain"),
    Peer("service", "here", "own"),
    Peer(
        "graphile-worker", "node", "graphile.mjs", "select count(*) from graphile_worker.jobs",
        ("graphile-worker",), concurrency=24,
    ),
    Peer(
        "pg-boss", "node", "pgboss.mjs", "select count(*) from pgboss.job where state < 'completed'",
        ("pg-boss",), concurrency=500, keeps=True,
    ),
    Peer(
        "pgqueuer", "python", "pgqueuer", "select count(*) from pgqueuer",
        ("pgqueuer", "asyncpg", "sqlalchemy", "psycopg[binary]", "uvloop"), concurrency=200,
    ),
    Peer(
        "procrastinate", "python", "procrastinate",
        "select count(*) from procrastinate_jobs where status in ('todo', 'doing')",
        ("procrastinate", "sqlalchemy", "psycopg[binary]", "uvloop"), concurrency=10,
    ),
    Peer(
        "celery", "python", "celery",
        packages=("celery", "kombu[pgmq]", "redis", "packaging", "sqlalchemy", "psycopg[binary]"), redis=True,
    ),
    Peer("dramatiq", "python", "dramatiq", packages=("dramatiq", "redis", "sqlalchemy", "psycopg[binary]"), redis=True),
    Peer(
        "dbos", "python", "dbos",
        "select count(*) from dbos.workflow_status where status in ('ENQUEUED', 'PENDING')",
        ("dbos", "psycopg[binary]", "uvloop"), concurrency=50, durable=True, keeps=True,
    ),
    Peer(
        "django-tasks-db", "python", "django_db",
        "select count(*) from django_tasks_database_dbtaskresult where status in ('READY', 'RUNNING')",
        ("django-tasks-db", "django-tasks", "psycopg[binary]"), django=True, keeps=True,
    ),
)  # fmt: skip

PEERS: Final[Mapping[str, Peer]] = MappingProxyType({peer.name: peer for peer in _ALL})
OTHERS: Final = tuple(
    peer.name for peer in _ALL if peer.kind != "here" and not (peer.durable or peer.django or peer.redis)
)
KEEPERS: Final = tuple(peer.name for peer in _ALL if peer.keeps)
DURABLE: Final = tuple(peer.name for peer in _ALL if peer.durable)

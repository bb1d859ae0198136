"""A database that is set up for Debezium as docs/reference/outbox.md says. `make debezium` runs these tests."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.debezium.engine import Engine, build
from tests.outbox.commands import answer, command
from tests.outbox.conftest import brokers_dir, kafka_server, name, role
from tests.support.arrivals import ground
from tests.support.brokers import Kafka
from tests.support.database import Database
from tests.support.logical import db, logical_servers
from tests.support.roles import Roles

__all__ = ["brokers_dir", "db", "kafka_server", "logical_servers", "name", "role"]

collect_ignore = ["test_engine.py"]  # pytest collects it only if the command line names the file


@pytest.fixture(scope="session")
def class_path(tmp_path_factory: pytest.TempPathFactory) -> str:
    return build(tmp_path_factory.mktemp("connect"))


@pytest.fixture
def engine(db: Database, roles: Roles, kafka_server: Kafka, class_path: str, tmp_path: Path) -> Iterator[Engine]:
    """A connector that is ready for the switch. With `roles`, it has only the rights that the printed SQL grants."""
    db.server.execute(command(db, "outbox", "debezium", "--sql")[1], db.name)
    connector = answer(db, "outbox", "debezium", "--header", "X-Tenant", "--header", "CE-Region")
    db.server.execute(f"alter role {connector['name']} password 'secret'")
    asyncio.run(ground(kafka_server, f"__debezium-heartbeat.{connector['name']}").open())
    made = Engine(tmp_path, class_path, kafka_server, connector, "secret")
    made.start()
    try:
        made.wait_delivered(db)
        yield made
    finally:
        made.kill9()
        print(made.log.read_text()[-6000:])

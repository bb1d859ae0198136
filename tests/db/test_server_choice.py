"""Which server an address leads to: silent hosts, services of libpq, addresses whose file has changed."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from supervisor.core.db.connections import link
from supervisor.core.db.queries import operator as operator_sql
from supervisor.core.db.schema.migrate import known_version, migrate
from supervisor.core.runtime import secrets
from supervisor.errors import DatabaseUnavailable
from supervisor.settings import Settings
from tests.support.database import Database
from tests.support.servers import PASSWORD, ROLE


class Silent:
    """Hosts that accept connections and never answer, like a machine whose packets are lost."""

    def __init__(self, sockets: list[socket.socket]) -> None:
        self._sockets = sockets
        self.ports = [one.getsockname()[1] for one in sockets]

    def asked(self) -> int:
        """How many connections came since the last call."""
        count = 0
        for one in self._sockets:
            with suppress(BlockingIOError):
                while True:
                    one.accept()[0].close()
                    count += 1
        return count


@pytest.fixture
def silent() -> Iterator[Silent]:
    with ExitStack() as held:
        sockets = [held.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(2)]
        for one in sockets:
            one.setblocking(False)
        yield Silent(sockets)


def behind(db: Database, silent: Silent) -> str:
    """The address of *db*, with the *silent* hosts named before it."""
    ports = silent.ports
    known = conninfo_to_dict(db.conninfo)
    hosts = ["127.0.0.1"] * len(ports) + [str(known["host"])]
    return make_conninfo(db.conninfo, host=",".join(hosts), port=",".join(map(str, [*ports, known["port"]])))


async def test_two_silent_hosts_before_the_good_one_do_not_use_up_its_time(db: Database, silent: Silent) -> None:
    """Otherwise the service would never connect."""
    address = link.service_conninfo(behind(db, silent), "patient", 1)
    async with await link.connect(address, statement_timeout_s=5, connect_timeout_s=1) as conn:
        assert (await (await conn.execute("select current_database()")).fetchone()) == (db.name,)
    assert silent.asked() == 2
    await (await link.connect(address, statement_timeout_s=5, connect_timeout_s=1)).close()
    assert silent.asked() == 0, "hosts that were silent are tried last for a while"


def test_commands_and_migrations_pass_silent_hosts_too(db: Database, silent: Silent) -> None:
    address = make_conninfo(behind(db, silent), connect_timeout=1)
    assert migrate(address).after == known_version()
    with operator_sql.connect(address, "supervisor", statement_timeout_s=5, connect_timeout_s=1) as conn:
        assert conn.info.dbname == db.name


def test_several_hosts_of_a_service_file_are_found(
    db: Database, silent: Silent, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    known = conninfo_to_dict(behind(db, silent))
    lines = [f"{key}={value}" for key, value in known.items() if key in ("host", "port", "dbname")]
    (tmp_path / "services").write_text("\n".join(["[queue]", *lines, ""]))
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    address = make_conninfo("service=queue connect_timeout=1", user=known["user"], password=known["password"])
    with operator_sql.connect(address, "supervisor", statement_timeout_s=5, connect_timeout_s=1) as conn:
        assert conn.info.dbname == db.name


async def test_a_url_in_a_file_is_read_again_for_each_connection(
    db: Database, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A process must not keep the password that it started with."""
    monkeypatch.setattr(secrets, "_sources", {})
    secret = tmp_path / "address"
    secret.write_text(db.conninfo)
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL_FILE", str(secret))
    chosen = Settings.load()
    assert chosen.database_url is not None
    one = link.Link(chosen.database_url.get_secret_value(), name="rotated", statement_timeout_s=5, connect_timeout_s=5)
    await one.call(lambda conn: conn.execute("select"))
    await one.close()
    db.server.execute(f"alter role {ROLE} password 'the-second-one'")
    try:
        with pytest.raises(DatabaseUnavailable, match=r"was read from .*address for this connection") as refused:
            await one.call(lambda conn: conn.execute("select"))
        assert "authentication failed" in refused.value.reason
        secret.write_text(make_conninfo(db.conninfo, password="the-second-one"))
        await one.call(lambda conn: conn.execute("select"))
        await one.close()
        assert "the-second-one" not in secrets.mask("it said the-second-one")
    finally:
        restored = PASSWORD.replace("'", "''")
        db.server.execute(f"alter role {ROLE} password '{restored}'")

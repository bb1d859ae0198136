"""A database with a locale whose letters have other upper and lower cases."""

import pytest

from supervisor.core.db.schema.migrate import migrate
from tests.support.database import Database
from tests.support.servers import Server


@pytest.mark.pg("15")
def test_names_in_lower_case_are_known_in_a_turkish_database(server: Server) -> None:
    """There the upper case of i is not I."""
    name = "t_turkish"
    server.execute(
        f"create database {name} template template0 encoding 'UTF8' locale_provider icu icu_locale 'tr-TR' locale 'C'"
    )
    db = Database(server, name)
    try:
        server.execute("grant create on schema public to public", name)
        server.execute(f"alter database {name} owner to supervisor_test")
        migrate(db.conninfo)
        assert db.value("select upper('fri')") != "FRI", "the locale counts"
        assert db.value("select supervisor.cron_problem('0 7 * jun-jul fri')") is None
    finally:
        db.drop()

"""Projects on the embedded server do not see each other's jobs. An existing shared database stays shared."""

from pathlib import Path

import psycopg
import pytest

from supervisor.core.client.enqueueing import enqueue
from supervisor.core.db.embedded.project_databases import name_of, root_of
from supervisor.core.db.embedded.psql import variables
from supervisor.core.db.embedded.server import EmbeddedPostgres
from supervisor.core.db.schema.migrate import migrate
from tests.db.clusters import used_before
from tests.support.cli import Cli


def start(data_dir: Path, project: Path) -> str:
    """The address that a command in *project* works with."""
    with EmbeddedPostgres() as server:
        url = server.start(data_dir, project=project)
        with psycopg.connect(url, autocommit=True) as conn:
            return conn.info.dbname


def test_each_project_has_its_own_database(open_dir: Path) -> None:
    used_before(open_dir / "pg")
    one, other = start(open_dir / "pg", Path("/src/shop")), start(open_dir / "pg", Path("/src/Sho p'\"%"))
    assert one != other
    assert one.startswith("shop_")
    assert start(open_dir / "pg", Path("/src/shop")) == one


def test_jobs_that_all_projects_had_in_common_stay_in_sight(open_dir: Path) -> None:
    with EmbeddedPostgres() as server:
        url = server.start(used_before(open_dir / "pg"))
        migrate(url, "supervisor")
        with psycopg.connect(url, autocommit=True) as conn:
            enqueue(conn, "stored.before")
    for project in ("/src/shop", "/src/mill"):
        assert start(open_dir / "pg", Path(project)) == "postgres"


@pytest.mark.parametrize("mark", ["pyproject.toml", "manage.py", ".git"])
def test_a_command_anywhere_in_a_project_means_the_same_database(tmp_path: Path, mark: str) -> None:
    (tmp_path / mark).touch()
    inside = tmp_path / "shop" / "orders"
    inside.mkdir(parents=True)
    assert root_of(inside) == tmp_path
    assert len(name_of(tmp_path / ("é" * 90)).encode()) < 64


def test_the_command_prints_the_url_without_its_password(tmp_path: Path) -> None:
    url = "postgresql://app:hush@db.example:5433/shop?sslmode=require"
    ran = Cli(tmp_path, SUPERVISOR_DATABASE_URL=url)("database")
    assert (ran.code, ran.out) == (0, "postgresql://app:***@db.example:5433/shop?sslmode=require\n")


def test_psql_finds_the_same_database() -> None:
    assert variables("postgresql://app:hush@db.example:5433/shop?sslmode=require") == {
        "PGUSER": "app", "PGPASSWORD": "hush", "PGHOST": "db.example", "PGPORT": "5433", "PGDATABASE": "shop",
        "PGSSLMODE": "require",
    }  # fmt: skip

import pytest
from django.db import connections
from psycopg.conninfo import conninfo_to_dict

pytest_plugins = ["supervisor.testing.pytest"]


@pytest.fixture(scope="session")
def django_db_modify_db_settings(supervisor_server: str) -> None:
    """Create the test database on the embedded PostgreSQL. Remove this fixture to use your own server."""
    server = conninfo_to_dict(supervisor_server)
    names = {"HOST": "host", "PORT": "port", "USER": "user", "PASSWORD": "password"}
    connections["default"].settings_dict.update({key: server.get(name) or "" for key, name in names.items()})

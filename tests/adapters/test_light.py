"""A program that does not use a library loads neither the library nor its adapter."""

import subprocess
import sys

CODE = """
import sys
import psycopg
from supervisor import enqueue
from supervisor.errors import InvalidJob
try:
    enqueue(object(), "adapters.mail", {})
except InvalidJob as error:
    print(error)
print(sorted(name for name in sys.modules if name.split(".")[0] in ("django", "sqlalchemy", "asyncpg", "greenlet")))
print(sorted(name.split(".")[3] for name in sys.modules if name.startswith("supervisor.core.adapters.")))
import sqlalchemy
try:
    enqueue(sqlalchemy.create_engine("sqlite://").connect(), "adapters.mail", {})
except InvalidJob as error:
    print(error)
print("sqlalchemy.orm" in sys.modules or "sqlalchemy.ext.asyncio" in sys.modules)
"""


def test_adapters_import_no_unused_library() -> None:
    done = subprocess.run([sys.executable, "-c", CODE], capture_output=True, text=True, timeout=60)
    assert done.stderr == ""
    assert done.stdout.splitlines() == [
        "job refused: conn: must be a psycopg Connection or AsyncConnection, an asyncpg Connection, a psycopg2 "
        "connection, a Django connection, or a SQLAlchemy Connection, Session, AsyncConnection or AsyncSession, "
        "not object",
        "[]",
        "['base', 'operation', 'psycopg']",
        "job refused: conn: is a SQLAlchemy connection to sqlite: must be PostgreSQL",
        "False",
    ]

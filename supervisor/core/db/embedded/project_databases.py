"""Each project has its own database on the embedded server, so that projects do not see each other's jobs.

A project is the nearest directory, from the current one upwards, that has a pyproject.toml, a setup.py, a manage.py or
a repository. If there is none, it is the directory where the command runs. The database's name is made from the
project's path, and its comment holds the path.

Always true: if the server's first database has the queue's tables (release 0.1.0 puts them there), all projects use
that database, so that no stored job disappears.
"""

import hashlib
import re
from pathlib import Path
from typing import Final

import psycopg
from psycopg import sql

_PROJECT_MARKERS: Final = ("pyproject.toml", "setup.py", "manage.py", ".git")
_SHARED_DATABASE: Final = "postgres"
_ANY_QUEUE: Final = (
    "select from pg_class j join pg_class s on s.relnamespace = j.relnamespace and s.relname = 'session'"
    " where j.relname = 'job' and j.relkind = 'r' limit 1"
)


def root_of(path: Path) -> Path:
    """The directory of the project that *path* belongs to."""
    for directory in (path, *path.parents):
        if any((directory / marker).exists() for marker in _PROJECT_MARKERS):
            return directory
    return path


def name_of(project: Path) -> str:
    """The name of the database of *project*."""
    slug = re.sub(r"[^a-z0-9]+", "_", project.name.lower()).strip("_")[:40] or "project"
    return f"{slug}_{hashlib.sha256(str(project).encode()).hexdigest()[:8]}"


def get_or_create_database(server_url: str, project: Path) -> str:
    """Return the name of the database of *project*. Create the database if it does not exist.

    *server_url* is the URL of the server's first database. The caller holds the lock of the server's directory, so only
    one process at a time runs this.
    """
    name = name_of(project)
    with psycopg.connect(server_url, autocommit=True) as conn:
        if conn.execute("select from pg_database where datname = %s", [name]).fetchone() is not None:
            return name
        if conn.execute(_ANY_QUEUE).fetchone() is not None:
            return _SHARED_DATABASE
        conn.execute(sql.SQL("create database {} template template0").format(sql.Identifier(name)))
        conn.execute(
            sql.SQL("comment on database {} is {}").format(sql.Identifier(name), sql.Literal(f"jobs of {project}"))
        )
    return name

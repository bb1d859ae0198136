"""The tests of a file may share a database (tests/db/shared.py)."""

from tests.db.shared import db, shared_dbs

__all__ = ["db", "shared_dbs"]

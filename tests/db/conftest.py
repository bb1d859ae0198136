"""The cases of a parametrized test may share a database (shared.py)."""

from tests.db.shared import db, shared_dbs

__all__ = ["db", "shared_dbs"]

"""What the tests of the process tree share."""

from tests.process.shared import db, service, shared, shared_in_file

__all__ = ["db", "service", "shared", "shared_in_file"]

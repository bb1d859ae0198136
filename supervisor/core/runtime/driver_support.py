"""The error for a release of psycopg that has changed an undocumented name without which no job can run.

Elsewhere: a missing import (tools/cli/error_report.py); trying the path of a claim
(core/db/connections/driver_check.py). What only a patch uses has a probe (core/patches/).
"""

import sys
from typing import Final

from supervisor.errors import SupervisorError

OLDEST: Final = "3.3.6"
NEWEST_TESTED: Final = "3.3.11"


class DriverUnsupported(SupervisorError):
    """No job can run with the installed psycopg. The argument says what has failed."""

    def __str__(self) -> str:
        version = getattr(sys.modules.get("psycopg"), "__version__", "as installed")
        return (
            f"no job can run with psycopg {version}: {self.args[0]}. Versions {OLDEST} to {NEWEST_TESTED} work: run "
            f"`pip install 'psycopg[binary]=={NEWEST_TESTED}'`, or upgrade pg-supervisor"
        )


def from_import_error(error: BaseException | None) -> DriverUnsupported | None:
    """Return the error to report, if *error* shows that the installed psycopg lacks a module or a name."""
    if isinstance(error, ImportError) and (error.name or "").partition(".")[0] == "psycopg":
        return DriverUnsupported(str(error))
    return None

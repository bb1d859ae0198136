"""Finds what is wrong with the settings and the database, and says what to do.

    examine(conn, settings) --each check of CHECKS--> Report(findings)

`supervisor doctor` and the dashboard's page *Health* use it.

Always true: checks are independent. If a check is impossible, because a right is missing or it takes too long, that
is a finding, and the other checks still run. Every query reads a limited number of rows (core/db/queries/doctor.py). No
finding contains a password, the text of a query or the data of a job.

Elsewhere: the queries (db/queries/doctor.py, db/queries/database_health.py); printing the findings (cli/doctor.py).
"""

from supervisor.tools.doctor.context import Thresholds
from supervisor.tools.doctor.report import Finding, Level, Report
from supervisor.tools.doctor.runner import CHECKS, examine

__all__ = ["CHECKS", "Finding", "Level", "Report", "Thresholds", "examine"]

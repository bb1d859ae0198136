"""Names of the environment variables and files that the parent and the fork server share, and a remedy.

The parent sets the variables before it starts any threads. Later information goes through files in the metrics
directory. REPORT_FILE_NAME is the fork server's report of open resources, written before its first fork.
IMPORT_AFTER_FORK_MARKER tells the next fork server to leave the import to its workers.
"""

import signal
from typing import Final

PRELOAD: Final = "pg_supervisor.service.worker.starting.preload"
"""The module that a fork server imports before its first fork."""
PATH_VARIABLE: Final = "_SUPERVISOR_SYS_PATH"
MODULES_VARIABLE: Final = "_SUPERVISOR_HANDLERS"
LIBRARIES_VARIABLE: Final = "_SUPERVISOR_LIBRARIES"
OPTIONS_VARIABLE: Final = "_SUPERVISOR_RUN_OPTIONS"
METRICS_VARIABLE: Final = "_SUPERVISOR_METRICS_DIR"
DJANGO_VARIABLE: Final = "_SUPERVISOR_DJANGO_SETTINGS"
"""The settings that a custom manage.py has changed (django/launcher.py)."""
REPORT_FILE_NAME: Final = "open-after-import.json"
IMPORT_AFTER_FORK_MARKER: Final = "import-after-fork"
NEEDS_ENGINE_MARKER: Final = "needs-workflow-engine"
"""Exists if the handlers need the workflow engine. Read by fork servers and spares that do not import the handlers."""
# Looked up by name, because Windows lacks some of them and commands import this module there.
SPARE_BLOCKED_SIGNALS: Final = [
    member for member in signal.Signals if member.name in ("SIGINT", "SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2")
]
"""A spare process begins with these blocked, and unblocks them when it has become a worker."""
PUT_DJANGO_FIRST: Final = "put supervisor.django.handlers first in SUPERVISOR_HANDLERS or --handlers"
"""The remedy if Django's apps or tasks are not loaded. The modules after that one can import models."""

"""Names of the environment variables and files that the parent and the fork server share.

The parent sets the variables before it has threads. Later facts go through files in the directory of the metrics. One
is the fork server's report of what is open after the import, written before the first fork. The other tells the next
fork server to leave the import to its workers.
"""

import signal
from typing import Final

PATH_VARIABLE: Final = "_SUPERVISOR_SYS_PATH"
MODULES_VARIABLE: Final = "_SUPERVISOR_HANDLERS"
LIBRARIES_VARIABLE: Final = "_SUPERVISOR_LIBRARIES"
LEVEL_VARIABLE: Final = "_SUPERVISOR_LOG_LEVEL"
METRICS_VARIABLE: Final = "_SUPERVISOR_METRICS_DIR"
DJANGO_VARIABLE: Final = "_SUPERVISOR_DJANGO_SETTINGS"
"""What a custom manage.py has changed (django/launcher.py)."""
REPORT_NAME: Final = "open-after-import.json"
LATER_NAME: Final = "import-after-fork"
ENGINE_NAME: Final = "needs-workflow-engine"
"""Exists if the handlers need the workflow engine. A fork server or spare that does not import them learns it here."""
# By name: Windows lacks some, and commands import this module there.
HELD_SIGNALS: Final = [
    one for one in signal.Signals if one.name in ("SIGINT", "SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2")
]
"""A spare process begins with these blocked, and unblocks them when it has become a worker."""

"""A supervisor's settings, which are read and validated at startup and do not change while it runs.

    command line > SUPERVISOR_X > SUPERVISOR_X_FILE (secrets only) > default

Units are in the names (`_s`: seconds). All problems are reported together, one line each, with the name of the variable
and the numbers. Workers get a pickled copy of the settings.

    fields.py       the settings, with their types, defaults and descriptions
    quoting.py      removes quotes and other leftovers of shells and tools around a value; reads units
    values.py       turns texts into values
    databases.py    reads a list of named addresses
    environment.py  reads variables and files with secrets; describes those that are invalid
    rules.py        the class Settings: checks the settings together, loads and shows them
    document.py     makes docs/reference/settings.md, which `python -m supervisor.core.settings` writes

Always true: settings do not change after they are read, except through `adopt_processes`. No text made here contains a
secret.

Elsewhere: reading and hiding addresses (core/runtime/secrets.py).
"""

from supervisor.core.settings.environment import variable
from supervisor.core.settings.fields import PREFETCH, PREFETCH_SHORT
from supervisor.core.settings.rules import Settings, unknown_variables
from supervisor.core.settings.values import ALL_QUEUES, is_loopback

__all__ = ["ALL_QUEUES", "PREFETCH", "PREFETCH_SHORT", "Settings", "is_loopback", "unknown_variables", "variable"]

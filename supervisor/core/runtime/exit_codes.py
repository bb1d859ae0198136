"""Exit codes, for scripts and platforms. 64-78 follow sysexits.h (4.3BSD)."""

from typing import Final

OK: Final = 0
"""Everything finished."""
FAILED: Final = 1
"""The command failed; its one-line error says why."""
USAGE: Final = 2
"""The command line was not understood."""
WARNINGS: Final = 3
"""`supervisor doctor` or `check` has found warnings, but no problem."""
PROBLEMS: Final = 4
"""`supervisor doctor` or `check` has found a problem: jobs do not run, or can be lost."""
UNAVAILABLE: Final = 69
"""The database is unreachable, and the command does not wait for it."""
SOFTWARE: Final = 70
"""No worker could start, or the program's own code failed."""
CUT: Final = 75
"""The supervisor stopped, but interrupted running jobs at the drain deadline. They are queued again."""
UNFINISHED: Final = 75
"""`supervisor try`: the job has neither failed nor finished, and would continue later."""
CONFIG: Final = 78
"""A setting is wrong, the handlers cannot be imported, or the schema has the wrong version."""
INTERRUPTED: Final = 130
"""Ctrl-C has ended the command."""

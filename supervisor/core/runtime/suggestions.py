"""Commands that error messages suggest.

Always true: a suggested command is safe to paste. A retry from a step also repeats later transactions and child jobs,
so only its preview is suggested. `--dry-run` comes first, so that a line that is cut or wrapped does not lose it.
"""

import os
import re
from typing import Final

PROGRAM_VARIABLE: Final = "_SUPERVISOR_PROGRAM"
"""What the user has typed in place of `supervisor`. Worker processes inherit it."""
_SUGGESTED_COMMAND: Final = (
    r"(?m)(?:^|(?<=[`(])|(?<=[:;] )|(?<=[Rr]un )|(?<=with )|(?<= or )|(?<=then ))supervisor"
    r"(?= (?:check|dashboard|doctor|drain|enqueue|inbox|jobs|keys|kinds|limits|migrate|needs|outbox|queues|relay|run"
    r"|schedules|signal|slots|status|try)\b)"
)


def as_typed(hint: str) -> str:
    """Make the commands in *hint* begin with `manage.py supervisor`, if that is how this program was started.

    In a Django project, plain `supervisor` would know neither the database nor the tasks.
    """
    program = os.environ.get(PROGRAM_VARIABLE)
    return re.sub(_SUGGESTED_COMMAND, lambda _: program, hint) if program else hint


def quoted(text: str) -> str:
    """*text* as one word for a POSIX shell."""
    return "'" + text.replace("'", "'\\''") + "'"


def retry_preview_command(job_id: int | str, step: str) -> str:
    """The command that lists what a retry from *step* would repeat."""
    return f"supervisor jobs retry {job_id} --dry-run --from {quoted(step)}"

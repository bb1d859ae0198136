"""Commands that error messages suggest.

Always true: a suggested command is safe to paste. A retry from a step also repeats later transactions and child jobs,
so only its preview is suggested. `--dry-run` comes first, so that a line that is cut or wrapped does not lose it.
"""


def quoted(text: str) -> str:
    """*text* as one word for a POSIX shell."""
    return "'" + text.replace("'", "'\\''") + "'"


def retry_preview_command(job_id: int | str, step: str) -> str:
    """The command that lists what a retry from *step* would repeat."""
    return f"supervisor jobs retry {job_id} --dry-run --from {quoted(step)}"

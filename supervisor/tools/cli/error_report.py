"""What a command prints when it fails, and its exit code.

    an expected failure    one line on stderr with the remedy, and its exit code (core/runtime/exit_codes.py)
    a bug in this program  its traceback, exit code 70

Always true: no line contains a password or a control character.
"""

import sys
import traceback
from typing import Any

from supervisor.core.runtime import driver_support, exit_codes
from supervisor.core.runtime.address_setting import url_setting_name
from supervisor.core.runtime.formatting import clean
from supervisor.core.runtime.secrets import mask
from supervisor.core.runtime.suggestions import as_typed
from supervisor.errors import (
    BrokerRefused,
    CitusUnsupported,
    DatabaseUnavailable,
    HandlersFailed,
    InvalidHandler,
    InvalidJob,
    InvalidQueue,
    InvalidSchedule,
    PlatformUnsupported,
    SchemaMissing,
    SchemaTooNew,
    SettingsInvalid,
    SupervisorError,
)


class CommandFailed(SupervisorError):
    """A command failed. The text says why, and what to do."""

    def __init__(self, text: str, code: int = exit_codes.FAILED) -> None:
        super().__init__(text, code)
        self.text = text
        self.code = code

    def __str__(self) -> str:
        return self.text


def usage_error(option: str, problem: str) -> CommandFailed:
    """The error for an option or argument that cannot be used as it was given."""
    return CommandFailed(f"{option} {problem}", exit_codes.USAGE)


_EXIT_CODES: dict[type[SupervisorError], int] = {
    DatabaseUnavailable: exit_codes.UNAVAILABLE,
    InvalidJob: exit_codes.USAGE,
    InvalidQueue: exit_codes.USAGE,
    InvalidSchedule: exit_codes.USAGE,
    SettingsInvalid: exit_codes.CONFIG,
    PlatformUnsupported: exit_codes.CONFIG,
    BrokerRefused: exit_codes.CONFIG,
    SchemaMissing: exit_codes.CONFIG,
    CitusUnsupported: exit_codes.CONFIG,
    driver_support.DriverUnsupported: exit_codes.CONFIG,
    SchemaTooNew: exit_codes.CONFIG,
    HandlersFailed: exit_codes.CONFIG,
    InvalidHandler: exit_codes.CONFIG,
}


def exit_code(error: SupervisorError) -> int:
    """The exit code for *error*."""
    if isinstance(error, CommandFailed):
        return error.code
    return next(
        (code for error_class, code in _EXIT_CODES.items() if isinstance(error, error_class)), exit_codes.FAILED
    )


def format_error_line(error: SupervisorError) -> str:
    """*error* as one line for the user, without passwords."""
    text = str(error)
    is_lock_error = getattr(error.__cause__, "sqlstate", None) in ("55P03", "40P01")  # then the server has answered
    if isinstance(error, DatabaseUnavailable) and not is_lock_error:
        commit_warning = (
            " (the last statement may have been committed: check before you repeat it)" if error.unsure else ""
        )
        text = f"{text}{commit_warning}: is the server up, and is {url_setting_name()} right?"
    return mask(" ".join(line.strip() for line in text.splitlines() if line.strip()))


def report_error(error: SupervisorError) -> int:
    """Print *error* on stderr and return its exit code."""
    print_notice(format_error_line(error))
    return exit_code(error)


def report_unexpected_error() -> int:
    """Print the unexpected exception that is being handled, with its traceback, and return the exit code."""
    if unsupported := driver_support.from_import_error(sys.exception()):
        return report_error(unsupported)
    sys.stderr.write(mask(traceback.format_exc()))
    print_notice("this is a bug in the program: please report it with the lines above")
    return exit_codes.SOFTWARE


def print_notice(line: str) -> None:
    """Print a line on stderr that starts with the program's name."""
    sys.stderr.write(f"supervisor: {clean(as_typed(line))}\n")
    sys.stderr.flush()


def read_option(name: str, text: str, parse: Any) -> Any:
    """The value that *parse* makes of *text*. A ValueError becomes an error of the option *name*."""
    try:
        return parse(text)
    except (ValueError, OverflowError) as error:
        raise usage_error(name, str(error)) from None

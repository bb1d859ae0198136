"""Keeps a database URL that was given as an option off the command line, where `ps` shows it to every user."""

import os
import sys

from supervisor.core.runtime.platform.windows import is_windows

_URL_VARIABLE_BY_OPTION = {
    "--database-url": "SUPERVISOR_DATABASE_URL",
    "--listen-database-url": "SUPERVISOR_LISTEN_DATABASE_URL",
}


def move_urls_to_environment() -> None:
    """Move addresses from the command line into the environment, and start this program again without them."""
    if is_windows():  # it cannot replace a process
        return
    args = sys.orig_argv[1:]
    start = len(args) - len(sys.argv[1:])
    kept_args = args[:start]
    remaining = iter(args[start:])
    url_variables: dict[str, str] = {}
    for arg in remaining:
        option, equals, value = arg.partition("=")
        if option in _URL_VARIABLE_BY_OPTION:
            url = value if equals else next(remaining, "")
            if url_variables.setdefault(_URL_VARIABLE_BY_OPTION[option], url) != url:
                return  # the parser refuses two values
        else:
            kept_args.append(arg)
    if not url_variables or not all(url_variables.values()):
        return  # there is no address, or one lacks its value: the parser reports that
    environment = {**os.environ, **url_variables}
    for name in url_variables:
        environment.pop(f"{name}_FILE", None)  # the option overrides the variable that names a file
    if "SUPERVISOR_DATABASE_URL" in url_variables:  # and the list of several
        for name in ("SUPERVISOR_DATABASES", "SUPERVISOR_LISTEN_DATABASES"):
            environment.pop(name, None)
            environment.pop(f"{name}_FILE", None)
    sys.stdout.flush()
    os.execve(sys.executable, [sys.orig_argv[0], *kept_args], environment)  # noqa: S606 - it starts only itself

"""Keeps a database URL that was given as an option off the command line, where `ps` shows it to every user."""

import os
import sys

from supervisor.runtime.platform.windows import is_windows

_ADDRESSES = {
    "--database-url": "SUPERVISOR_DATABASE_URL",
    "--listen-database-url": "SUPERVISOR_LISTEN_DATABASE_URL",
}


def hide_addresses() -> None:
    """Move addresses from the command line into the environment, and start this program again without them."""
    if is_windows():  # it cannot replace a process
        return
    words, kept = sys.orig_argv[1:], []
    start = len(words) - len(sys.argv[1:])
    kept, rest, moved = words[:start], iter(words[start:]), {}
    for word in rest:
        option, equals, value = word.partition("=")
        if option in _ADDRESSES:
            moved[_ADDRESSES[option]] = value if equals else next(rest, "")
        else:
            kept.append(word)
    if not moved or not all(moved.values()):
        return  # there is no address, or one lacks its value: the parser reports that
    environment = {**os.environ, **moved}
    for name in moved:
        environment.pop(f"{name}_FILE", None)  # the option overrides the variable that names a file
    if "SUPERVISOR_DATABASE_URL" in moved:  # and the list of several
        for name in ("SUPERVISOR_DATABASES", "SUPERVISOR_LISTEN_DATABASES"):
            environment.pop(name, None)
            environment.pop(f"{name}_FILE", None)
    sys.stdout.flush()
    os.execve(sys.executable, [sys.orig_argv[0], *kept], environment)  # noqa: S606 - it starts only itself

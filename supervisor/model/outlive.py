"""`outlive`: how a handler says that a program is meant to stay.

Elsewhere: ending the other programs (worker/leftovers/programs.py).
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, Literal

outlived: Final[ContextVar[str | None]] = ContextVar("supervisor_outlived", default=None)


@contextmanager
def outlive(what: Literal["run", "worker"]) -> Iterator[None]:
    """Let the programs that are started in this block live longer than *what*.

    Without it, a program ends when its run is stopped, or with its worker. On Linux, one that leads a new session
    (`start_new_session=True`) is let go when its handler ends by itself. Programs of a start hook belong to no run. A
    container or a systemd unit ends all of its processes when it stops, whatever this says.

    The supervisor recognizes programs by a number in their limit of file locks (`ulimit -x`), which Linux does not
    enforce. It misses a program that resets its limits, as `sudo` may, and one that it may not signal. If the limit
    cannot be set, the log says `programs.not_followed`.

    Args:
        what: "run": they stay if this run is stopped, and end with the worker. That suits a helper that later jobs use
            too. "worker": the supervisor never ends them.
    """
    if what not in ("run", "worker"):
        raise ValueError(f'outlive({what!r}): a program can outlive the "run" or the "worker"')
    token = outlived.set(what)
    try:
        yield
    finally:
        outlived.reset(token)

"""`outlive`, which lets a handler start subprocesses that keep running after the run or the worker ends.

Elsewhere: terminating all other subprocesses (service/worker/leftovers/subprocesses.py).
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, Literal

outlive_scope: Final[ContextVar[str | None]] = ContextVar("supervisor_outlived", default=None)


@contextmanager
def outlive(what: Literal["run", "worker"]) -> Iterator[None]:
    """Keep subprocesses that are started in this block alive after the run or the worker stops.

    By default, a handler's subprocesses are terminated when its run is stopped or its worker exits. On Linux, a
    subprocess that leads a new session (`start_new_session=True`) is left running if the handler finishes on its own.
    Subprocesses of a start hook do not belong to any run. A container or systemd unit always terminates all of its
    processes when it stops.

    The supervisor tracks subprocesses by storing a marker in their file lock limit (`ulimit -x`), which Linux does not
    enforce. It cannot terminate a subprocess that resets its limits, as `sudo` may, or one that it has no permission to
    signal. If the limit cannot be set, it logs `programs.not_followed`.

    Args:
        what: With `"run"`, the subprocesses survive if this run is stopped, but are terminated with the worker. This
            suits a helper process that later jobs reuse. With `"worker"`, the supervisor never terminates them.
    """
    if what not in ("run", "worker"):
        raise ValueError(f'outlive({what!r}): a subprocess can outlive the "run" or the "worker"')
    with outlive_scope.set(what):
        yield

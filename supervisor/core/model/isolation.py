"""Checks the options of a handler that concern its own processes."""

import warnings
from typing import Final

from supervisor.errors import InvalidHandler

_MIB: Final = 2**20


def check_isolation(kind: str, isolated: object, max_memory_mb: int | None, max_processes: int | None) -> None:
    """Raise InvalidHandler if the options do not fit together, and warn about a limit that seems to be in bytes."""
    if not isinstance(isolated, bool) and isolated != "reuse":
        raise InvalidHandler(kind, f"isolated must be True, False or 'reuse', not {isolated!r}")
    if max_memory_mb is not None and not isolated:
        raise InvalidHandler(kind, "max_memory_mb limits the process of one run: add isolated=True")
    if max_processes is not None and not isolated:
        raise InvalidHandler(kind, "max_processes limits the processes of an isolated handler: add isolated='reuse'")
    if max_memory_mb is not None and max_memory_mb > _MIB:
        warnings.warn(
            f"handler {kind!r}: max_memory_mb={max_memory_mb} is more than a terabyte, because its unit is MiB. "
            f"If you meant bytes, write max_memory_mb={max_memory_mb // _MIB}",
            RuntimeWarning,
            stacklevel=1,
        )


def check_min_processes(kind: str, isolated: object, min_processes: int | None, max_processes: int | None) -> None:
    """Raise InvalidHandler if no supervisor could keep *min_processes* for the handler."""
    if min_processes and isolated != "reuse":
        raise InvalidHandler(kind, "min_processes keeps processes ready between jobs: declare isolated='reuse'")
    if min_processes and max_processes is not None and min_processes > max_processes:
        raise InvalidHandler(kind, f"min_processes={min_processes} must not exceed max_processes={max_processes}")

"""Tries the patches of this worker, when the application has set up its libraries and no job has run yet."""

import asyncio
import inspect
from typing import Final

from supervisor import patches
from supervisor.patches import namesake, worker_processes
from supervisor.runtime.log import get_logger

_PATIENCE_S: Final = 10.0

log = get_logger("worker")


async def probe_patches() -> None:
    """Name each applied patch that does not work. The worker goes on: most jobs need none of them."""
    for earlier in (namesake, worker_processes):  # they have acted before this process had its settings
        earlier.patch.apply()
    for patch in patches.applied:
        try:
            async with asyncio.timeout(_PATIENCE_S):
                works = patch.works()
                if not (await works if inspect.isawaitable(works) else works):
                    _report(patch)
        except Exception as error:
            _report(patch, error)


def probe(patch: patches.Patch) -> None:
    """Do that for a patch of a command that runs handlers without a worker. Its probe must be a plain function."""
    try:
        if patch.on and not patch.works():
            _report(patch)
    except Exception as error:
        _report(patch, error)


def _report(patch: patches.Patch, failure: Exception | None = None) -> None:
    log.error(
        "patch.broken",
        patch=patch.name,
        reason=repr(failure)
        if failure
        else ("another library has replaced or changed something that this patch relies on"),
        remedy=f"see docs/patches.md for what is lost; {patches.VARIABLE}={patch.name} switches it off",
        exc_info=failure,
    )

"""Checks that the worker's patches work, after the application has set up its libraries and before the first job."""

import asyncio
import inspect
from typing import Final

from supervisor import patches
from supervisor.patches import namesake, worker_processes
from supervisor.runtime.log import get_logger

_PATIENCE_S: Final = 10.0

log = get_logger("worker")


async def probe_patches() -> None:
    """Log each applied patch that does not work. The worker continues, because most jobs need none of them."""
    for earlier in (namesake, worker_processes):  # these took effect before the settings were loaded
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
    """Check one patch, for a command that runs handlers without a worker. Its probe must be synchronous."""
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

"""Checks that the worker's patches work, after the application has set up its libraries and before the first job."""

import asyncio
import inspect
from collections.abc import Awaitable, Container
from typing import Final

from supervisor.core import patches
from supervisor.core.patches import namesake, worker_processes
from supervisor.core.runtime.log import get_logger

_PROBE_TIMEOUT_S: Final = 10.0
_WAIT_SLICES: Final = 20

log = get_logger("worker")


async def probe_patches(*, quietly: bool = False, trusted: Container[str] = ()) -> tuple[str, ...]:
    """Turn off each applied patch that does not work. The worker continues, because jobs can run without any.

    Returns:
        The names of the patches that work, which a process with the same imports and hooks may take as *trusted*.
    """
    working = []
    for module in (namesake, worker_processes):  # these took effect before the settings were loaded
        module.patch.apply()
    for patch in patches.applied:
        try:
            works = patch.name in trusted or patch.works()
            if await _await_probe(works) if inspect.isawaitable(works) else works:
                working.append(patch.name)
            else:
                _turn_off(patch, quietly=quietly)
        except Exception as error:
            _turn_off(patch, error, quietly=quietly)
    patches.on_late_use[:] = [probe]
    return tuple(working)


async def _await_probe(works: Awaitable[bool]) -> bool:
    """Wait in short turns, so that a pause of the whole process does not count against the patch."""

    async def call() -> bool:  # some patches ignore what a library, such as asyncio, calls directly
        return await works

    task = asyncio.create_task(call())
    for _ in range(_WAIT_SLICES):
        await asyncio.wait([task], timeout=_PROBE_TIMEOUT_S / _WAIT_SLICES)
        if task.done():
            return task.result()
    task.cancel()
    raise TimeoutError(f"its test did not finish within {_PROBE_TIMEOUT_S:g} s")


def probe(patch: patches.Patch) -> None:
    """Check one patch, outside the start of a worker. Its probe must be synchronous."""
    try:
        if patch.on and not patch.works():
            _turn_off(patch)
    except Exception as error:
        _turn_off(patch, error)


def _turn_off(patch: patches.Patch, failure: Exception | None = None, *, quietly: bool = False) -> None:
    patch.turn_off()
    if not quietly:
        log.error(
            "patch.broken",
            patch=patch.name,
            reason=repr(failure)
            if failure
            else "a library has replaced or changed something that this patch relies on",
            did="turned the patch off, and continues" if patch.broken else "continues with the rest of the patch",
            remedy="see docs/reference/patches.md for what is lost. If you have just upgraded a library, go back to "
            f"its previous version. To do without the patch, set {patches.VARIABLE}={patch.name}",
            exc_info=failure,
        )

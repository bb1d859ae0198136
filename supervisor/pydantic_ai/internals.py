"""The private names of Pydantic AI that this package relies on. Importing the package warns about any that are gone."""

import warnings
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from datetime import datetime
from typing import Final

import pydantic_ai
from pydantic_ai.durable_exec import BaseDurabilityCapability

_UTILS: Final = getattr(pydantic_ai, "_utils", None)
NEEDED: Final = (
    (BaseDurabilityCapability, "_model_stream_event_handler", "`stream=` writes nothing"),
    (BaseDurabilityCapability, "_get_default_run_id_for_inputs", "a run gets another id in each replay"),
    (BaseDurabilityCapability, "_registered_models", "`model=` and `agent.override` may be refused"),
    (_UTILS, "override_now_utc", "messages get other timestamps in each replay"),
)


def warn_of_missing() -> None:
    """Issue a RuntimeWarning for each name that the installed version lacks."""
    for owner, name, consequence in NEEDED:
        if not hasattr(owner, name):
            text = f"Pydantic AI {pydantic_ai.__version__} no longer has {name}, so {consequence}"
            warnings.warn(f"{text}. Upgrade pg-supervisor, or pin an earlier Pydantic AI", RuntimeWarning, stacklevel=2)


def with_clock(clock: Callable[[], datetime]) -> AbstractContextManager[object]:
    """Return a block in which messages get their timestamps from *clock*. The library has it for its own engines."""
    block: AbstractContextManager[object] = getattr(_UTILS, "override_now_utc", nullcontext)(clock)
    return block

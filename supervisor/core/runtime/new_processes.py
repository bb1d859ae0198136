"""Prepares the processes that `multiprocessing` starts without forking the worker.

Such a process inherits nothing from the worker. But it begins by unpickling its `Process` object, so a reducer that is
registered with `copyreg` can have it make a few calls first.

Always true: outside the start of a process, a `Process` is pickled and copied as usual.
"""

import copyreg
import importlib
import operator
import pickle
from collections.abc import Callable, Iterable
from functools import partial
from multiprocessing import context
from multiprocessing.process import BaseProcess
from typing import Any, Final

type Preparation = Callable[[str], Iterable[partial[Any]]]
"""Gets the start method, in the thread that starts a process. Returns the calls for the new process to make."""

IMPORT_PACKAGE: Final = partial(importlib.import_module, "pg_supervisor")
"""Must precede a call of our own code, because supervisord's package may hide ours (core/patches/namesake.py)."""


def prepare_with(*preparations: Preparation) -> None:
    """Apply the *preparations* to each process that is started from now on, if its class has been defined by now."""
    classes = BaseProcess.__subclasses__()
    for cls in classes:
        copyreg.pickle(cls, partial(_reduce, preparations))
        classes += cls.__subclasses__()


class _Call:
    """Unpickling it makes the call."""

    def __init__(self, *function_and_arguments: Any) -> None:
        self._function_and_arguments = function_and_arguments

    def __reduce__(self) -> tuple[Callable[..., Any], tuple[Any, ...]]:
        return operator.call, self._function_and_arguments


def _reduce(preparations: Iterable[Preparation], process: BaseProcess) -> Any:
    usual = process.__reduce_ex__(pickle.DEFAULT_PROTOCOL)
    if isinstance(usual, str) or (popen := context.get_spawning_popen()) is None:
        return usual
    create, arguments, *state = usual
    calls = [_Call(call) for prepare in preparations for call in prepare(getattr(popen, "method", ""))]
    return operator.getitem, ((*calls, _Call(create, *arguments)), -1), *state  # unpickled from left to right

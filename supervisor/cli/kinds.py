"""Finds out which kinds the configured handlers declare, and whether one of them takes a payload.

It imports the handlers in a separate process. They are the user's code: their import may take long, print, start
threads or end the process.

    kinds(modules) --python -m supervisor.cli.kinds--> import, print the kinds as one JSON line
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from typing import Any

PATIENCE_S = 30.0
_MARK = "kinds-known-here "


def kinds(modules: Sequence[str], *, patience_s: float = PATIENCE_S) -> tuple[dict[str, str] | None, str]:
    """The queue of each kind and alias that *modules* declare. If they cannot be imported: None, and the reason."""
    found = _ask(modules, patience_s)
    return (found["kinds"], "") if "kinds" in found else (None, str(found["reason"]))


def import_problem(modules: Sequence[str]) -> str:
    """Why *modules* cannot be imported, with the traceback if there is one. Empty if they can."""
    found = _ask(modules, PATIENCE_S)
    return "" if "kinds" in found else str(found.get("traceback") or found["reason"])


def check(modules: Sequence[str], kind: str, kept: Mapping[str, Any], new: Mapping[str, Any]) -> dict[str, Any] | None:
    """Do what `check_with_handler` does, with the handlers of *modules*. None if they cannot be imported."""
    from supervisor.errors import InvalidJob

    found = _ask(modules, PATIENCE_S, json.dumps([kind, kept, new]))
    if "misfit" in found:
        raise InvalidJob("arguments", found["misfit"])
    return found.get("written")


def _ask(modules: Sequence[str], patience_s: float, job: str = "") -> dict[str, Any]:
    """Import *modules* in another process. Returns their kinds, or the reason why that failed."""
    path = os.pathsep.join([os.getcwd(), *filter(None, [os.environ.get("PYTHONPATH", "")])])
    try:
        done = subprocess.run(
            [sys.executable, "-m", "pg_supervisor.cli.kinds", *modules],
            env={**os.environ, "PYTHONPATH": path},
            input=job,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            timeout=patience_s,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return {"reason": f"importing them took longer than {patience_s:g} s"}
    for line in reversed(done.stdout.splitlines()):
        if line.startswith(_MARK):
            document: dict[str, Any] = json.loads(line.removeprefix(_MARK))
            return document
    return {"reason": f"the process that imported them ended with code {done.returncode}"}


def _answer(modules: Sequence[str]) -> None:
    from supervisor.control.correction import check_with_handler
    from supervisor.errors import HandlersFailed, InvalidJob
    from supervisor.model.handler import registry
    from supervisor.worker.handler_import import import_handlers

    job = sys.stdin.read()
    try:
        import_handlers(modules)
        document: dict[str, object] = {"kinds": {kind: handler.queue for kind, handler in registry().items()}}
        if job:
            document["written"] = check_with_handler(*json.loads(job))
    except InvalidJob as error:
        document = {"misfit": error.reason}
    except HandlersFailed as error:
        document = {"reason": str(error), "traceback": error.traceback_text}
    sys.stdout.write(f"\n{_MARK}{json.dumps(document)}\n")
    sys.stdout.flush()
    os._exit(0)  # threads that the handlers' import has started must not keep this process alive


if __name__ == "__main__":
    _answer(sys.argv[1:])

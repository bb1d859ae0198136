"""`supervisor drain`: lets a service on this machine finish its running jobs and claim no new ones.

    read the run file --SIGUSR1--> parent drains and stays --> its run file says "drained"

In a preStop hook, use `supervisor drain --wait`. The SIGTERM that follows then ends the service at once.

Always true: the signal goes only to the process that wrote the run file, never to another process that got the
same pid later. If several services run here, `--pid` or `--database` must name one of them.
"""

import os
import time
from collections.abc import Mapping
from contextlib import nullcontext
from pathlib import Path
from typing import Annotated, Any

import typer

from supervisor.cli.options import Json, RunDir
from supervisor.runtime.platform.windows import refuse_on_windows

_LOOK_EVERY_S = 0.05
_MARGIN_S = 10.0


def drain(
    wait: Annotated[bool, typer.Option("--wait", help="Wait until the supervisor has drained.")] = False,
    timeout: Annotated[
        float | None, typer.Option(metavar="SECONDS", help="Wait at most this long (default: the drain timeout + 10).")
    ] = None,
    pid: Annotated[int | None, typer.Option(help="Process id of the supervisor, if several run here.")] = None,
    run_dir: RunDir = None,
    as_json: Json = False,
) -> None:
    """Tell the supervisor on this machine to finish its running jobs and stop claiming new ones.

    The supervisor keeps running after it has drained. Send SIGTERM to make it exit.
    """
    import signal

    from supervisor.cli import early_drain, output
    from supervisor.cli.common import load
    from supervisor.cli.error_report import CommandFailed

    refuse_on_windows("a supervisor", "run this command in the WSL or the container where it runs")
    settings = load(several=True, run_dir=run_dir)
    early = early_drain.signalled.pop() if early_drain.signalled else None
    found = early or _choose(settings.run_dir, pid, settings.database_name)
    pid, began = int(found["pid"]), time.monotonic()
    if not early and found.get("state") != "drained":
        try:
            os.kill(pid, signal.SIGUSR1)
        except ProcessLookupError:
            raise CommandFailed(f"the supervisor (pid {pid}) has just exited: there is nothing to drain") from None
        except PermissionError:
            raise CommandFailed(f"the supervisor (pid {pid}) belongs to another user: drain it as that user") from None
    state = "drained" if found.get("state") == "drained" else "draining"
    if wait:
        patience = settings.drain_timeout_s + _MARGIN_S if timeout is None else timeout
        screen = output.console(stderr=True)
        waiting = screen.status(f"waiting for pid {pid} to drain") if screen.is_terminal else nullcontext()
        with waiting:
            state = _until_drained(settings.run_dir, found, began + patience)
        if state == "draining":
            raise CommandFailed(
                f"the supervisor (pid {pid}) has not drained within {patience:g} s and is still draining: "
                "set --timeout above SUPERVISOR_DRAIN_TIMEOUT_S"
            )
    took = time.monotonic() - began
    if as_json:
        output.print_json({"pid": pid, "state": state, "waited_s": round(took, 3)})
    elif state == "draining":
        output.console().print(
            f"the supervisor (pid {pid}) is draining; add --wait to wait until it has drained", style="yellow"
        )
    else:
        how = "has drained" if state == "drained" else "has drained and exited"
        output.console().print(f"the supervisor (pid {pid}) {how}, after {took:.1f} s", style="green")


def _choose(run_dir: Path, pid: int | None, database: str | None) -> dict[str, Any]:
    from supervisor.cli.early_drain import candidates
    from supervisor.cli.error_report import CommandFailed

    found = candidates(run_dir, pid, database)
    if not found:
        which = f"with pid {pid} " if pid is not None else ""
        which += f"of database {database} " if database is not None else ""
        raise CommandFailed(
            f"no supervisor {which}runs here: {run_dir} has no run file of a running supervisor. Run this command as "
            "the same user as the supervisor, and with the same SUPERVISOR_RUN_DIR"
        )
    if len(found) > 1:
        pids = ", ".join(f"{facts['pid']} ({facts.get('name', '?')})" for facts in found)
        raise CommandFailed(f"{len(found)} supervisors run here: name one with --pid: {pids}")
    return found[0]


def _until_drained(run_dir: Path, parent: Mapping[str, Any], deadline: float) -> str:
    from supervisor.parent.reporting.runfile import state_of

    while True:
        state = state_of(run_dir, parent)
        if state is None:
            return "gone"
        if state == "drained":
            return "drained"
        if time.monotonic() >= deadline:
            return "draining"
        time.sleep(_LOOK_EVERY_S)

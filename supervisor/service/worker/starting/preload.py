"""Imports the handlers in the fork server, before it forks the first worker.

Workers then share the memory of these modules, and start in milliseconds. That only works if the import leaves nothing
open: on a shared connection, one job could read the reply meant for another.

    import the handlers --nothing is open----> fork workers, which have the handlers
                        '--a pool, a thread--> report it; the parent replaces this fork server by one that imports only
                                               the supervisor's code, and whose workers import the handlers themselves

A spare process (from_spare.py) imports this module too. It always imports the handlers later, as a worker.

If the handlers cannot be imported, the supervisor must stop with the traceback. Python's fork server would lose the
error or die, so this module keeps the error and the first worker reports it.

Always true: importing this module succeeds whatever the handlers do. No worker runs a job with a client that was opened
before its fork, unless a Celery application expects that.

Elsewhere: what cannot be shared (fork_hazards.py), and Celery's exceptions (sharing.py); replacing the fork server
(parent/workers/processes/fork_server.py); files that have changed since the start (changed_code.py); when the workflow
engine is imported (service/worker/services/workflow_engine.py).
"""

import contextlib
import gc
import importlib
import io
import json
import multiprocessing
import os
import signal
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import supervisor.service.worker.starting.own_code  # noqa: F401  (the point of preloading)
from supervisor.core import metrics
from supervisor.core.db import statements
from supervisor.core.model.handler import registry
from supervisor.core.patches import exit_functions, programs, seeds
from supervisor.core.runtime import exit_codes, hash_seed, log, this_worker
from supervisor.core.runtime.application_log import leave_root_logger
from supervisor.core.runtime.platform.this_process import resident_bytes
from supervisor.errors import HandlersFailed
from supervisor.service.wire.scoreboard import Scoreboard, WorkerState
from supervisor.service.worker.lifecycle import gevent_check
from supervisor.service.worker.services import workflow_engine
from supervisor.service.worker.starting import changed_code
from supervisor.service.worker.starting.fork_hazards import (
    Hazard,
    HazardRole,
    PreImportSnapshot,
    application_locations,
    describe_hazards,
    needs_one_process,
)
from supervisor.service.worker.starting.handler_import import import_handlers
from supervisor.service.worker.starting.preload_names import (
    IMPORT_AFTER_FORK_MARKER,
    LIBRARIES_VARIABLE,
    METRICS_VARIABLE,
    MODULES_VARIABLE,
    NEEDS_ENGINE_MARKER,
    OPTIONS_VARIABLE,
    PATH_VARIABLE,
    REPORT_FILE_NAME,
    SPARE_BLOCKED_SIGNALS,
)
from supervisor.service.worker.starting.sharing import ForkSafetyCheck, end_with_main_thread

_in_spare = multiprocessing.parent_process() is not None

# systemd, a shell or a closing terminal may signal the whole process group. The parent handles that, and workers set
# their own signal handlers. If the signal killed the fork server, every worker would look dead. A spare already has
# these signals blocked.
for _signum in () if _in_spare else (signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
    signal.signal(_signum, signal.SIG_IGN)

statements.preload()  # workers need the SQL even if the files or their descriptors are gone
programs.wrap_subprocess_starts()
failure: HandlersFailed | None = None
replaced = False  # the parent replaces this fork server, because the import left something open

_libraries = os.environ.pop(LIBRARIES_VARIABLE, "[]")
_modules: list[str] = json.loads(os.environ.pop(MODULES_VARIABLE, "[]"))
this_worker.run_options = this_worker.RunOptions(*json.loads(os.environ.pop(OPTIONS_VARIABLE, "[]")))
_python_path = os.environ.pop(PATH_VARIABLE, None)
_metrics_dir = os.environ.pop(METRICS_VARIABLE, None)
_imports_after_fork = _in_spare or (_metrics_dir is not None and Path(_metrics_dir, IMPORT_AFTER_FORK_MARKER).exists())
if _python_path is not None:  # processes that handlers start get the user's own PYTHONPATH
    os.environ.pop("PYTHONPATH", None)
    if _python_path:
        os.environ["PYTHONPATH"] = _python_path
hash_seed.forget()
if _metrics_dir is not None and not _in_spare:
    # Handlers may create metrics while they are imported. After the fork, these write to the files of each worker.
    metrics.setup(_metrics_dir, metrics.FORK_SERVER)
for _library in json.loads(_libraries):
    with contextlib.suppress(ImportError):  # the code that needs the library reports it, in the worker
        importlib.import_module(_library)


def _import_here(after_each: Callable[[str], None] = lambda _: None) -> None:
    """Import the handlers in this process, and keep the error if that fails."""
    global failure
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)  # or output would be lost if the worker is killed
    leave_root_logger()
    this_worker.imports_handlers = True
    try:
        for module in _modules:
            import_handlers([module])
            if gevent_problem := gevent_check.problem():
                raise HandlersFailed(module, gevent_problem)
            after_each(module)
    except HandlersFailed as error:
        failure = error


def _prepare_integration() -> None:
    """Send Celery's first signals, and keep the error if that fails."""
    global failure
    if failure is None and this_worker.integration is not None:
        try:
            this_worker.integration.prepare()
        except BaseException:
            failure = HandlersFailed(", ".join(_modules), traceback.format_exc())


def _load_engine_if_needed() -> None:
    """Import the workflow engine if the handlers need it, and tell later fork servers and spares to do the same."""
    if failure is None and workflow_engine.is_needed(registry()):
        if _metrics_dir is not None:
            with contextlib.suppress(OSError):  # then each worker imports the engine itself
                Path(_metrics_dir, NEEDS_ENGINE_MARKER).touch()
        if not replaced:
            workflow_engine.load()


def _import_and_check() -> None:
    """Import the handlers before any fork, and check whether workers may share the result."""
    global replaced
    log.configure_before_fork(this_worker.run_options.log_format, this_worker.run_options.log_level)
    before = PreImportSnapshot.take()
    started_at = time.monotonic()
    rss_before = resident_bytes()
    sharing = ForkSafetyCheck(before)
    with seeds.recording_unseeded_generators(), exit_functions.recording_exit_functions():
        _import_here(sharing.imported)
        if failure is None and this_worker.integration is not None and sharing.decide_before_signals():
            _prepare_integration()
    took_s = time.monotonic() - started_at
    grown_mb = (resident_bytes() - rss_before) / 2**20
    if failure is not None or _metrics_dir is None:
        return
    hazards: list[Hazard] = []
    try:
        hazards, allowed = sharing.decide()
        lines, replaced = describe_hazards(hazards), not allowed
    except Exception:  # it is always safe to let each worker import the handlers itself
        lines = [f"the check failed: {traceback.format_exc()}"]
        replaced = True
    if not lines:
        return
    if replaced:
        _end_children(hazards)
    else:
        end_with_main_thread()
    report = {"open": lines, "replaced": replaced, "took_s": took_s, "grown_mb": max(0.0, grown_mb)}
    report["as_celery"] = this_worker.integration is not None and not needs_one_process(hazards)
    report["has_clients"] = any(hazard.role is HazardRole.CLIENT for hazard in hazards)
    report["children"] = [hazard.pid for hazard in hazards if hazard.pid is not None]
    Path(_metrics_dir, REPORT_FILE_NAME).write_text(json.dumps(report), encoding="utf-8")


def _end_children(hazards: list[Hazard]) -> None:
    """End the child processes that the import has started; each worker's own import starts them again."""
    for pid in (hazard.pid for hazard in hazards):
        if pid is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)  # they inherited SIG_IGN for SIGTERM


def adopt_handlers(board: Scoreboard, *, is_companion: bool = False) -> None:
    """Import the handlers in this worker, unless the fork server has done so. Set up logging and metrics first.

    The worker has no job yet, so SIGTERM exits it during the import. If the import fails, `failure` is set.
    """
    if replaced:
        os._exit(exit_codes.OK)  # the parent has already replaced the fork server and this worker
    # Celery's children do not call the application's exit functions either.
    skips_exit_functions = this_worker.integration is not None and not is_companion
    exit_functions.keep_recorded_except(
        application_locations(exit_functions.registration_sites()) if skips_exit_functions else ()
    )
    multiprocessing.set_start_method(_start_method, force=True)  # undo the method used to start us
    if not _imports_after_fork:
        _restore_import_path()
        seeds.reseed()
        return

    def exit_on_sigterm(*_: object) -> None:
        board.set_header(state=WorkerState.DRAINED)
        os._exit(exit_codes.OK)

    signal.signal(signal.SIGTERM, exit_on_sigterm)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, SPARE_BLOCKED_SIGNALS)
    with changed_code.watching(_metrics_dir) if _in_spare and _metrics_dir else contextlib.nullcontext():
        _import_here()
    _prepare_integration()
    _load_engine_if_needed()
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # until the event loop sets its own signal handler
    _freeze()


def _restore_import_path() -> None:
    """Repeat what importing the handlers did to `sys.path`, which `multiprocessing` has replaced by the parent's."""
    if _path_after_import != _path_before_import:
        added = Counter(_path_after_import) - Counter(_path_before_import)
        kept = [entry for entry in _path_after_import if entry in added or entry in sys.path]
        sys.path[:] = kept + [entry for entry in sys.path if entry not in kept and entry not in _path_before_import]


def _freeze() -> None:
    """Exclude all present objects from garbage collection, which would otherwise copy the memory shared by the fork."""
    gc.collect()
    gc.freeze()


_path_before_import = sys.path.copy()
if not _imports_after_fork:
    _import_and_check()
    _load_engine_if_needed()
    if "django.db" in sys.modules:  # so that no fork has to import it
        importlib.import_module("supervisor.service.worker.frameworks.django_runs")
    if any(handler.isolated for handler in registry().values()):
        importlib.import_module("supervisor.service.worker.isolation.forwarding_link")
elif _metrics_dir is not None and Path(_metrics_dir, NEEDS_ENGINE_MARKER).exists():
    workflow_engine.load()
_path_after_import = sys.path.copy()
_start_method = multiprocessing.get_start_method(allow_none=True)  # None unless the handlers have chosen one
_freeze()

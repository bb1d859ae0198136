"""Sets up a worker process after the fork, runs its event loop, and exits.

Always true: the process exits through os._exit with a code from runtime/exit_codes.py, even if handlers left threads
behind.

Elsewhere: importing the handlers (preload.py); what the loop runs (main.py).
"""

import asyncio
import contextvars
import faulthandler
import os
import signal
import socket
import sys
import threading
import traceback
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final, NoReturn

import uvloop

from supervisor.core import metrics
from supervisor.core.model.handler import Handler, registry
from supervisor.core.patches import exit_functions, programs, uncaught_errors
from supervisor.core.runtime import exit_codes, log, new_processes, this_worker
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.platform.this_process import has_children, has_signal_handler, resident_bytes
from supervisor.service.wire import subprocess_tags
from supervisor.service.wire.channel import send_blocking
from supervisor.service.wire.lifeline import hold_lock
from supervisor.service.wire.messages import (
    BootFailed,
    SettingsUnfit,
)
from supervisor.service.wire.scoreboard import Scoreboard, WorkerState
from supervisor.service.wire.worker_config import COMPANION, WorkerConfig
from supervisor.service.worker.frameworks import django_processes
from supervisor.service.worker.leftovers import forks, subprocesses
from supervisor.service.worker.lifecycle import celery_companion
from supervisor.service.worker.lifecycle.main import Worker
from supervisor.service.worker.running.main_thread import MainThread, needs_main_thread
from supervisor.service.worker.services import log_levels

_MIN_EXIT_S: Final = 0.5

logger = get_logger("worker")


def run_worker(config: WorkerConfig, sock: socket.socket, board: Scoreboard, stack_socket: socket.socket) -> None:
    """The function that a worker process runs; it never returns."""
    settings = config.settings
    with _exit_if_failed(config, board):
        forks.ignore_signals()
        log.configure(settings.log_format, settings.log_level, adopt=False)
        if config.is_companion:
            log.bind_process(worker=f"{config.name}/{COMPANION}", **settings.log_fields)
        else:
            log.bind_process(worker=f"{config.name}/{config.number}", slot=config.number, **settings.log_fields)
        this_worker.facts = this_worker.WorkerFacts(
            config.number, config.database_url, settings.schema_, config.metrics_dir
        )
        metrics.setup(config.metrics_dir, COMPANION if config.is_companion else f"w{config.identity}")
        if faulthandler.is_enabled() or not has_signal_handler(signal.SIGSEGV):
            # Some runtimes use it in their normal work.
            faulthandler.enable(board.faulthandler_fd())
        board.set_header(pid=os.getpid(), rss=resident_bytes(), state=WorkerState.STARTING)
        forks.hide_fds_from_forks([sock.fileno(), stack_socket.fileno(), *hold_lock(settings.run_dir, config.parent)])
        forks.prepare(board)
        subprocess_tags.set_directory(config.metrics_dir)
        if tags := subprocess_tags.worker_tags(config.parent, config.identity):  # only the first 1024 workers have tags
            subprocesses.use_tags(tags)
        preload = sys.modules.get("supervisor.service.worker.starting.preload")
        if preload is None:
            raise RuntimeError("the fork server did not preload the worker's code")
        companion = celery_companion.watch_parent(stack_socket, config.metrics_dir) if config.is_companion else None
        preload.adopt_handlers(board, is_companion=config.is_companion)
        log_levels.adopt_logging(settings)
        new_processes.prepare_with(programs.calls_to_take_tag, django_processes.calls_to_set_up)
        uncaught_errors.install()
        failure = preload.failure
        if failure is not None:
            if config.is_companion:
                logger.error("companion.failed", traceback=failure.traceback_text)
            send_blocking(sock, BootFailed(failure.traceback_text), timeout=2.0)
            _exit(exit_codes.CONFIG)
        if companion is not None:
            celery_companion.run(companion, settings)
            _exit(exit_codes.OK)
        if config.is_first_start and (unfit := _unfit_settings(config)) is not None:
            board.set_header(state=WorkerState.DRAINED)
            send_blocking(sock, unfit, timeout=2.0)
            _exit(exit_codes.OK)
        _run_loop(config, sock, board, stack_socket, registry())


def _unfit_settings(config: WorkerConfig) -> SettingsUnfit | None:
    """The parent imports no application, so its first workers tell it what a Celery application needs."""
    if (integration := this_worker.integration) is None:
        return None
    settings = config.settings
    wanted = None if "processes" in settings.model_fields_set else integration.processes()
    unfit = SettingsUnfit(wanted or settings.processes, tuple(integration.refusals(settings)))
    return None if unfit == SettingsUnfit(settings.processes) else unfit


@contextmanager
def _exit_if_failed(config: WorkerConfig, board: Scoreboard) -> Iterator[None]:
    try:
        yield
    except BaseException:
        try:
            logger.error("worker.failed", slot=config.number, traceback=traceback.format_exc())
            board.set_header(state=WorkerState.DRAINED)  # so that its jobs are not charged with a crash
        finally:
            _exit(exit_codes.SOFTWARE)


def _exit(code: int) -> NoReturn:
    try:
        log.flush(1.0)
    finally:
        os._exit(code)


def _run_loop(
    config: WorkerConfig,
    sock: socket.socket,
    board: Scoreboard,
    stack_socket: socket.socket,
    handlers: Mapping[str, Handler[...]],
) -> NoReturn:
    earlier_fds = forks.descriptors()
    loop = uvloop.new_event_loop()
    # Some open only once the loop runs.
    loop.call_soon(lambda: forks.hide_fds_from_forks(forks.descriptors() - earlier_fds))
    subprocesses.use_loop(loop)
    needs_main = any(needs_main_thread(config.settings, handler) for handler in handlers.values())
    main_thread = MainThread(loop) if needs_main else None
    worker = Worker(config, sock, board, stack_socket, handlers, main_thread)
    context = contextvars.copy_context()
    code: int = exit_codes.SOFTWARE

    def run() -> None:
        nonlocal code
        with _exit_if_failed(config, board):
            asyncio.set_event_loop(loop)
            # Create the task here: asyncio does not list a task created outside the thread that runs it.
            code = _run_until_done(loop, loop.create_task(worker.main(), context=context))

    def exit_process() -> NoReturn:
        with _exit_if_failed(config, board):
            if threading.current_thread() is threading.main_thread():  # otherwise a handler occupies that thread
                exit_functions.run(max(_MIN_EXIT_S, worker.left_s - subprocesses.GRACE_S))
            if not config.role.runs_alone or has_children():  # the parent kills what has left the tree
                subprocesses.terminate_all(min(subprocesses.GRACE_S, max(subprocesses.SHORT_GRACE_S, worker.left_s)))
        _exit(code)

    if main_thread is not None:
        main_thread.serve(run, exit_process)
    run()
    exit_process()


def _run_until_done(loop: asyncio.AbstractEventLoop, main: asyncio.Task[int]) -> int:
    while True:
        try:
            return loop.run_until_complete(main)
        except (SystemExit, KeyboardInterrupt) as error:
            # A task or callback that a handler left behind raised this. It must not end the worker.
            if main.done():
                raise
            logger.error("handler.exit_ignored", reason=repr(error), did="ignored it: a leftover task raised it")
        except RuntimeError:
            if main.done():
                raise
            logger.error("handler.stop_ignored", reason="a handler stopped the event loop", did="restarted the loop")

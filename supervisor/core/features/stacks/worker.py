"""Answers the parent's requests for a job's stack. A thread does this, because a handler may block the event loop.

    parent -> worker   a line for each request:  NUMBER JOB TOKEN
    worker -> parent   lines of JSON:  {"thread"} once, if the signal may be sent; {"begun"}; {"number", "stacks"}
                       and what faulthandler writes at the signal

Always true: the thread sleeps until it is asked. If the application handles the signal, its handler stays in place.

Elsewhere: the parent's end of the socket (worker_socket.py); collecting the stacks (collect.py).
"""

import _thread
import asyncio
import faulthandler
import json
import signal
import socket
import threading
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING

from supervisor.core.features.stacks.collect import stacks_of
from supervisor.core.features.stacks.model import to_data
from supervisor.core.patches.stacks import DUMP_SIGNAL, patch
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.platform import has_proc, this_process

if TYPE_CHECKING:
    from supervisor.service.worker.state.run import Run, RunKey

log = get_logger("worker")


def answer_requests(sock: socket.socket, running: Mapping[RunKey, Run]) -> None:
    """Answer on *sock* from now on. Call it on the event loop, when the application has set its signal handlers."""
    # Outside Linux, the signal could go to any thread and interrupt a handler's system call.
    can_dump = patch.apply() and has_proc() and not this_process.has_signal_handler(DUMP_SIGNAL)
    if can_dump:
        faulthandler.register(DUMP_SIGNAL, sock.fileno())
    arguments = (sock, running, asyncio.get_running_loop(), can_dump)
    try:
        _thread.start_new_thread(_serve, arguments)  # Thread.start would block until the thread is scheduled
    except (RuntimeError, MemoryError) as error:
        log.warning(
            "worker.no_stacks",
            reason=repr(error),
            did="the worker runs its jobs, but cannot report their stack traces",
        )


def _serve(sock: socket.socket, running: Mapping[RunKey, Run], loop: asyncio.AbstractEventLoop, can_dump: bool) -> None:
    def send(**fields: object) -> None:
        sock.sendall(f"\n{json.dumps(fields)}\n".encode())

    try:
        if can_dump:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [DUMP_SIGNAL])
            send(thread=threading.get_native_id())
        for line in sock.makefile("rb"):
            send(begun=True)
            number, job_id, token = map(int, line.split())
            try:
                run = running.get((job_id, token))
                stacks = [] if run is None else stacks_of(run, loop, since=time.monotonic())
            except Exception as error:
                log.warning("job.stack_unread", job_id=job_id, reason=repr(error))
                stacks = []
            run = None  # do not keep its payload alive until the next request
            send(number=number, stacks=to_data(stacks))
    except OSError:  # the parent is gone, so nobody asks any more
        return

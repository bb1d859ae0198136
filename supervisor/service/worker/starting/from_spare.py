"""The entry point of a spare process, which waits to become a worker.

Elsewhere: why there are spares, and who starts them (service/parent/workers/processes/spare.py).
"""

import importlib
import multiprocessing
import os
import socket
from multiprocessing.connection import Connection

from supervisor.core.runtime import exit_codes
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.worker.starting.entry import become_worker


def wait_and_run(pipe: Connection, sock: socket.socket, board: Scoreboard, stack_socket: socket.socket) -> None:
    """Prepare what a fork server would, wait for a config on *pipe*, and run that worker. It never returns."""
    multiprocessing.set_start_method(None, force=True)  # handlers get Python's default
    importlib.import_module("supervisor.service.worker.starting.preload")
    try:
        with pipe:
            config = pipe.recv()
    except EOFError:  # the parent is gone
        os._exit(exit_codes.OK)
    multiprocessing.current_process().name = f"worker-{config.number}"
    become_worker(config, sock, board, stack_socket)

"""The entry point of the command `supervisor`. It gives `run` and `drain` a head start before the slow imports.

Elsewhere: the commands (app.py); the head starts (parent/workers/processes/head_start.py, early_drain.py).
"""

import os
import sys

from supervisor.cli.addresses import move_urls_to_environment
from supervisor.runtime import exit_codes
from supervisor.runtime.lasting_imports import lasting_imports
from supervisor.runtime.platform import has_proc
from supervisor.runtime.platform.this_process import open_standard_streams
from supervisor.runtime.platform.windows import is_windows
from supervisor.runtime.this_command import is_drain_command, starts_workers


def main() -> None:
    """Run the command of this process, and exit."""
    try:
        _run()
    except KeyboardInterrupt:  # during the imports, before the command handles it
        sys.exit(exit_codes.INTERRUPTED)


def _run() -> None:
    if open_standard_streams() and not is_windows():
        os.execv(sys.executable, sys.orig_argv)  # noqa: S606 - it starts only itself, so that Python opens the streams
    move_urls_to_environment()  # early, because it may start this program again
    if is_drain_command():
        from supervisor.cli import early_drain

        early_drain.signal_supervisor(sys.argv[2:])
    if has_proc() and not is_windows() and starts_workers():
        _run_with_head_start()
    else:
        from supervisor.cli import app

        app.main()


def _run_with_head_start() -> None:
    from supervisor.parent.workers.processes import head_start

    try:
        head_start.begin()
        # Keep the garbage collector from scanning what these imports create.
        with lasting_imports():
            import supervisor.parent.service  # noqa: F401
            from supervisor.cli import root, service
            from supervisor.cli.common import before_exit
        before_exit.add(head_start.cancel)
        app = root.new_app()
        app.command()(service.run)  # importing and building the other commands would delay the first job
        root.finalize_commands(app)
        root.main(app)
    except ImportError:
        from supervisor.cli.error_report import report_unexpected_error

        sys.exit(report_unexpected_error())
    finally:
        head_start.cancel()

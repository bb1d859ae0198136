"""Runs a relay or a consumer as a child process of the service: `python -m supervisor.outbox relay`.

Only the parent starts it. It logs to the same place as the parent, and has the exit codes of the service: for example
78 if its settings are wrong.

Elsewhere: what the parent passes to it, and how it notices that the parent is gone (service/wire/handover.py).
"""

import sys

import uvloop

from supervisor.core import metrics
from supervisor.core.runtime import exit_codes, log
from supervisor.core.settings import Settings
from supervisor.errors import SupervisorError
from supervisor.outbox import process as roles
from supervisor.service.wire.handover import parent_gone, receive


def main() -> int:
    """Run until a signal or until the parent is gone; returns the exit code."""
    role = sys.argv[1]
    settings, url, metrics_dir = receive()
    log.configure(settings.log_format, settings.log_level)
    log.bind_process(**settings.log_fields)
    if metrics_dir is not None:
        metrics.setup(metrics_dir, role)
    try:
        code = uvloop.run(_work(role, settings, url))
    except SupervisorError as error:
        log.get_logger(role).error(f"{role}.refused", reason=str(error))
        code = exit_codes.CONFIG
    log.flush()
    return code


async def _work(role: str, settings: Settings, url: str) -> int:
    work = roles.relay if role == "relay" else roles.consume
    async with parent_gone() as gone:
        return await work(settings, url, until=gone)


if __name__ == "__main__":
    sys.exit(main())

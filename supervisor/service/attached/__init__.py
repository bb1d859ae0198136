"""A service that belongs to another process: it starts when that process wants it, and ends with it.

    application: supervisor_service(...)    development: supervisor run --reload
                 |                                       |
               keeper.py  starts it, watches it, and starts it again
                 |
               service_process.py --settings--> `python -m supervisor.tools.cli.attached`, a parent with its workers
                          <--ready, or why not--

Always true: the service is a process of its own, in a Unix session of its own. So no signal handler of the application
is replaced, Ctrl-C in a terminal reaches the application only, and the service notices the end of its owner however the
owner dies.

Elsewhere: the program that runs (tools/cli/attached.py).
"""

from supervisor.service.attached.application import ApplicationService, supervisor_service

__all__ = ["ApplicationService", "supervisor_service"]

"""Imports the worker's own code with the garbage collector disabled, and freezes the resulting objects.

They live until the process exits, so scanning them for garbage would only delay the first job.
"""

import gc

gc.disable()
try:
    import pg_supervisor  # handlers need the public names, whatever supervisord has overwritten
    import supervisor.worker.starting.boot
    import supervisor.worker.starting.entry  # noqa: F401

    dir(pg_supervisor)  # load all public names before the fork
    gc.freeze()
finally:
    gc.enable()

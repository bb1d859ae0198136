"""Imports the code of a worker while the garbage collector is off, and hides it from later collections.

What these imports make stays until the process ends, so a search for garbage in it would only delay the first job.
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

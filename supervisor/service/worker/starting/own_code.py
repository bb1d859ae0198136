"""Imports the worker's own code, which does not depend on the settings or the handlers."""

from supervisor.core.runtime.lasting_imports import lasting_imports

with lasting_imports():
    import multiprocessing.popen_forkserver  # noqa: F401  (or each worker imports it to receive its descriptors)

    import pg_supervisor  # handlers need the public names, whatever supervisord has overwritten
    import supervisor.service.worker.starting.boot
    import supervisor.service.worker.starting.entry  # noqa: F401

    dir(pg_supervisor)  # load all public names before the fork

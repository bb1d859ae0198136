"""`supervisor run` runs the service."""

from typing import Annotated

import typer

from supervisor.cli.options import CeleryApp, DatabaseUrl, RunDir, Schema
from supervisor.runtime.platform.windows import refuse_on_windows

_LEVELS = "debug, info, warning or error"
RELOAD_DRAIN_S = 2.0
"""How long running jobs may go on when `--reload` restarts the service, unless a setting says otherwise."""


def run(
    database_url: DatabaseUrl = None,
    schema: Schema = None,
    handlers: Annotated[
        str | None, typer.Option(metavar="MODULES", help="Modules with handlers (default: handlers).")
    ] = None,
    celery: CeleryApp = None,
    celery_threads: Annotated[
        int | None,
        typer.Option(metavar="N", help="Run Celery's tasks in threads, N in each worker (default: one at a time)."),
    ] = None,
    queues: Annotated[
        str | None,
        typer.Option(
            metavar="QUEUES",
            help="Queues to run jobs from, with weights: critical*4,default*2,bulk (default: *, all).",
        ),
    ] = None,
    processes: Annotated[
        int | None, typer.Option("--processes", "-p", help="Number of workers (default: the number of CPUs).")
    ] = None,
    concurrency: Annotated[
        int | None, typer.Option("--concurrency", "-c", help="Jobs a worker runs at once (default: 10).")
    ] = None,
    prefetch: Annotated[
        int | None, typer.Option(help="Jobs a worker claims in advance (default: depends on how long jobs run).")
    ] = None,
    lease_s: Annotated[
        float | None, typer.Option(help="How long a worker's lease on its jobs lasts, in seconds (default: 30).")
    ] = None,
    drain_timeout_s: Annotated[
        float | None, typer.Option(help="How long running jobs may go on after SIGTERM, in seconds (default: 25).")
    ] = None,
    health_port: Annotated[
        str | None,
        typer.Option(metavar="PORT", help="Port of /metrics, /livez and /readyz; or off, or auto (default: 9090)."),
    ] = None,
    name: Annotated[str | None, typer.Option(help="Name of this supervisor (default: the host's name).")] = None,
    run_dir: RunDir = None,
    log_format: Annotated[
        str | None, typer.Option(help="short, console (every event) or json (default: short on a terminal, else json).")
    ] = None,
    log_level: Annotated[str | None, typer.Option(help=f"{_LEVELS} (default: info).")] = None,
    migrate: Annotated[bool, typer.Option("--migrate", help="Create or upgrade the schema first.")] = False,
    reload: Annotated[
        bool, typer.Option("--reload", help="For development: load the handlers again when a .py file changes.")
    ] = False,
    until_idle: Annotated[
        str | None, typer.Option(metavar="TIME", help="Exit when there was nothing to do for this long, such as 10s.")
    ] = None,
) -> None:
    """Run a supervisor until SIGTERM. Each setting also has a variable SUPERVISOR_...: see docs/settings.md.

    --reload watches the current directory and the locations of your handlers, except virtual environments and hidden
    directories. Running jobs have 2 s to finish, unless you set SUPERVISOR_DRAIN_TIMEOUT_S. If the first import fails,
    it waits for the next change. Where each worker imports the handlers itself (on macOS, or after
    `handlers.not_shared` in the log), a worker that ends is replaced only when the import works again.

    --until-idle does not count jobs of other queues, or of kinds that only other supervisors run. A job that no
    supervisor has a handler for counts each time that it is claimed and put back, which happens less and less often.
    """
    refuse_on_windows("the service")
    from supervisor.cli.common import leave, load, serve
    from supervisor.cli.error_report import report, report_fault
    from supervisor.errors import SupervisorError
    from supervisor.runtime import exit_codes

    code: int = exit_codes.SOFTWARE
    try:
        settings = load(
            {"drain_timeout_s": RELOAD_DRAIN_S} if reload else {},
            database_url=database_url,
            schema=schema,
            handlers=handlers,
            celery=celery,
            celery_threads=celery_threads,
            queues=queues,
            processes=processes,
            concurrency=concurrency,
            prefetch=prefetch,
            lease_s=lease_s,
            drain_timeout_s=drain_timeout_s,
            health_port=health_port,
            name=name,
            run_dir=run_dir,
            log_format=log_format,
            log_level=log_level,
            until_idle_s=until_idle,
        )
        code = serve(settings, migrate_first=migrate, reload=reload)
    except SupervisorError as error:
        code = report(error)
    except Exception:
        code = report_fault()
    leave(code)

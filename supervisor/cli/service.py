"""`supervisor run` runs the service. `supervisor migrate` creates or upgrades its schema."""

import sys
from contextlib import nullcontext
from typing import Annotated

import typer

from supervisor.cli.options import DatabaseUrl, Json, RunDir, Schema

_LEVELS = "debug, info, warning or error"
RELOAD_DRAIN_S = 2.0
"""How long running jobs may go on when `--reload` restarts the service, unless a setting says otherwise."""


def run(
    database_url: DatabaseUrl = None,
    schema: Schema = None,
    handlers: Annotated[
        str | None, typer.Option(metavar="MODULES", help="Modules with handlers (default: handlers).")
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
        str | None, typer.Option(help="console or json (default: console on a terminal, else json).")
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
    """Run the service until SIGTERM. Each setting also has a variable SUPERVISOR_...: see docs/settings.md."""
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


def migrate(
    database_url: DatabaseUrl = None,
    schema: Schema = None,
    roles: Annotated[
        bool, typer.Option("--roles", help="Also create the database roles, and grant them their rights.")
    ] = False,
    role_prefix: Annotated[
        str | None, typer.Option(metavar="NAME", help="Prefix of the roles' names (default: the schema's name).")
    ] = None,
    print_only: Annotated[
        bool, typer.Option("--print", help="With --roles: print the SQL for a DBA and change nothing.")
    ] = False,
    as_sql: Annotated[
        bool, typer.Option("--sql", help="Print the schema as SQL, for Alembic or psql, and change nothing.")
    ] = False,
    since: Annotated[
        int | None,
        typer.Option("--from", metavar="VERSION", help="With --sql: the version of your schema (default: none yet)."),
    ] = None,
    as_json: Json = False,
) -> None:
    """Create the schema, or upgrade it to this release."""
    from supervisor.cli import output
    from supervisor.cli.common import load
    from supervisor.cli.error_report import wrong_use
    from supervisor.db.configured_database import database
    from supervisor.db.queries.operator import refusals
    from supervisor.db.schema.migrate import known_version
    from supervisor.db.schema.migrate import migrate as apply
    from supervisor.db.schema.roles import script as role_script
    from supervisor.db.schema.script import script as schema_script

    if (role_prefix is not None or print_only) and not roles:
        raise wrong_use("--print" if print_only else "--role-prefix", "needs --roles")
    if as_json and (print_only or as_sql):
        raise wrong_use("--json", f"cannot be used with {'--print' if print_only else '--sql'}")
    if print_only and as_sql:
        raise wrong_use("--print", "cannot be used with --sql, which prints the roles too")
    if since is not None and not as_sql:
        raise wrong_use("--from", "needs --sql")
    if since is not None and not 0 <= since <= known_version():
        raise wrong_use("--from", f"must be 0 to {known_version()}, the version of this release")
    settings = load(database_url=database_url, schema=schema)
    prefix = (role_prefix or settings.schema_) if roles else None
    if as_sql:
        sys.stdout.write(schema_script(settings.schema_, since or 0, prefix))
        return
    if prefix is not None and print_only:
        sys.stdout.write(role_script(settings.schema_, prefix))
        return
    screen = output.console(stderr=True)
    waiting = screen.status(f"migrating schema {settings.schema_}") if screen.is_terminal else nullcontext()
    with database(settings, migrated=False) as url, waiting, refusals(settings.schema_):
        report = apply(url, settings.schema_, role_prefix=prefix)
    if as_json:
        output.print_json(
            {
                "schema": report.schema,
                "version_before": report.before,
                "version": report.after,
                "applied": list(report.applied),
                "functions_installed": report.functions_installed,
                "functions_of": report.functions_of,
                "roles": list(report.roles),
            }
        )
        return
    out = output.console()
    for script in report.applied:
        out.print(f"applied   {script}", style="green")
    if report.functions_installed:
        out.print("installed functions")
    if report.before == report.after:
        changed = "its functions were replaced" if report.functions_installed else "nothing to do"
        if report.functions_of is not None:
            changed = f"left the functions of release {report.functions_of}, which is newer than this one"
        out.print(f"schema {report.schema} is at version {report.after}: {changed}")
    else:
        out.print(f"schema {report.schema} went from version {report.before} to {report.after}")
    for role in report.roles:
        out.print(f"granted   {role}")

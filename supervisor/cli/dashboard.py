"""`supervisor dashboard`: serves the dashboard in a process of its own."""

from contextlib import nullcontext
from typing import Annotated

import typer

from supervisor.cli.options import DatabaseUrl, Schema


def dashboard(
    host: Annotated[
        str | None, typer.Option(metavar="ADDRESS", help="Address to listen on (default: 127.0.0.1).")
    ] = None,
    port: Annotated[
        str | None, typer.Option(metavar="PORT", help="Port to listen on; auto picks a free one (default: 9180).")
    ] = None,
    read_only: Annotated[bool | None, typer.Option("--read-only", help="Show pages, but refuse every command.")] = None,
    database_url: DatabaseUrl = None,
    schema: Schema = None,
) -> None:
    """Serve the dashboard until SIGTERM or SIGINT. This command runs no jobs; `supervisor run` does.

    Every page works without JavaScript and by keyboard. The content security policy forbids inline scripts and styles.
    Forms carry a token against forged requests, and cookies are HttpOnly and SameSite=Strict.

    With `Accept: application/json`, a page answers in JSON. In the charts, a percentile above the last bucket is null
    there. While the database is down, pages answer with status 503.
    """
    from supervisor.cli.common import load
    from supervisor.dashboard import require_packages
    from supervisor.db.configured_database import database
    from supervisor.runtime.platform.loops import run_fast

    require_packages()
    from supervisor.dashboard.http_server import serve

    settings = load(
        several=True,
        dashboard_host=host,
        dashboard_port=port,
        dashboard_read_only=read_only,
        database_url=database_url,
        schema=schema,
    )
    with nullcontext() if settings.database_names else database(settings) as url:
        run_fast(serve(settings, url, on_serving=_print_address))


def _print_address(address: str) -> None:
    typer.echo(address)

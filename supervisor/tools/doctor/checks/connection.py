"""Checks of the connection to the database: whether a pooler is in between, and whether notifications arrive."""

from collections.abc import Iterable

from supervisor.core.db.connections.listener import LISTEN_URL_REMEDY
from supervisor.core.runtime.address_setting import url_setting_name
from supervisor.errors import DatabaseUnavailable
from supervisor.tools.doctor.context import Context
from supervisor.tools.doctor.report import Verdict, note, ok, problem, warning


async def pooler(context: Context) -> Iterable[Verdict]:
    """Checks whether SUPERVISOR_DATABASE_URL leads through a connection pooler."""
    if not await context.pooled():
        return [ok("connected directly to the server")]
    if await _keeps_sessions(context):
        return [
            warning(
                "connected through a proxy that gives each connection its own session, but the supervisor treats it as "
                "a pooler in transaction mode: statements have no timeout and are not prepared, and indexes are not "
                "rebuilt",
                f"set SUPERVISOR_DIRECT_HOSTS={context.db.host}",
            )
        ]
    verdicts = [
        note(
            "connected through a pooler: jobs run, but statements are not prepared, which is slower",
            "set SUPERVISOR_DATABASE_URL to a direct URL of the server if it allows enough connections",
        )
    ]
    if context.settings.pooler_cleanup:
        verdicts.append(
            note(
                "the pooler's session is cleaned after each transaction of a handler, which slows short jobs",
                "if your handlers use only SET LOCAL and transaction-level locks, and leave no other session state, "
                "set SUPERVISOR_POOLER_CLEANUP=false (docs/postgresql.md#pgbouncer)",
            )
        )
    else:
        verdicts.append(
            note(
                "the pooler's session is not cleaned, so a setting that a handler makes for the session "
                "reaches other jobs and clients",
                "use SET LOCAL or set_config(..., true) in handlers (docs/postgresql.md#pgbouncer)",
            )
        )
    if context.settings.wake and context.settings.listen_database_url is None:
        verdicts.append(
            warning(
                "LISTEN also connects through the pooler, and a pooler in transaction mode does not deliver "
                "notifications",
                "set SUPERVISOR_LISTEN_DATABASE_URL to a direct URL of the server, or SUPERVISOR_WAKE=false to poll",
            )
        )
    return verdicts


async def _keeps_sessions(context: Context) -> bool:
    """Whether a notification reaches an idle connection to SUPERVISOR_DATABASE_URL. Then it has kept its session."""
    if context.address is None or context.settings.listen_database_url is not None or not context.settings.wake:
        return False
    try:
        return (await context.probe_listening()).received
    except DatabaseUnavailable:  # `listening` reports it
        return False


async def listening(context: Context) -> Iterable[Verdict]:
    """Sends a notification at the address of the queue, and checks that it arrives at the address that LISTEN uses."""
    if not context.settings.wake:
        return [ok("notifications are not used: SUPERVISOR_WAKE is off")]
    if context.address is None:
        return [ok("not tested here")]
    setting = "SUPERVISOR_LISTEN_DATABASE_URL" if context.settings.listen_database_url else url_setting_name()
    try:
        has_arrived, wrong_target = await context.probe_listening()
    except DatabaseUnavailable as error:
        return [
            problem(
                f"LISTEN cannot be tested on {setting}: {error.reason}",
                f"correct {setting}: it must point to a server that accepts writes",
            )
        ]
    if wrong_target:
        consequence = (
            f"The supervisor polls for jobs instead, so they start up to {context.settings.poll_without_listen_s:g} s "
            "late"
        )
        return [problem(f"the URL for LISTEN {wrong_target}. {consequence}", LISTEN_URL_REMEDY)]
    if has_arrived:
        return [ok(f"a test notification arrived on {setting}")]
    return [
        warning(
            f"a test notification did not arrive on {setting}: it points to a pooler in transaction mode. The "
            f"supervisor polls for jobs instead, so they start up to {context.settings.poll_without_listen_s:g} s late",
            "set SUPERVISOR_LISTEN_DATABASE_URL to a direct URL of the server, or SUPERVISOR_WAKE=false to poll",
        )
    ]

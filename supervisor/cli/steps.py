"""`supervisor signal`, and `jobs send`, `unreceived`, `hand-on` and `answer`: what jobs with steps wait for.

Elsewhere: beginning again at a step (`jobs retry --from`, job_commands.py); the page for users (docs/durable.md).
"""

from __future__ import annotations

from typing import Annotated

import typer

from supervisor.cli.error_report import say, wrong_use
from supervisor.cli.options import DatabaseUrl, JobId, Json, Schema
from supervisor.runtime import exit_codes


def signal(
    name: Annotated[str, typer.Argument(help="The name that jobs wait for, such as approval:17.", show_default=False)],
    value: Annotated[str, typer.Argument(metavar="[VALUE-JSON]", help="What the jobs get, as JSON.")] = "null",
    remove: Annotated[bool, typer.Option("--remove", help="Erase the signal with its value instead.")] = False,
    database_url: DatabaseUrl = None,
    schema: Schema = None,
    as_json: Json = False,
) -> None:
    """Send a signal to the jobs that wait for it, or will wait for it."""
    from supervisor.cli import output
    from supervisor.cli.common import connection, load
    from supervisor.client import signals

    given = _json("VALUE-JSON", value)
    if remove and given is not None:
        raise wrong_use("--remove", "takes only the name of the signal, and no value")
    settings = load(database_url=database_url, schema=schema)
    with connection(settings) as conn:
        if remove:
            changed = signals.remove_signal(conn, name, schema=settings.schema_)
        else:
            changed = signals.signal(conn, name, given, schema=settings.schema_)
    if as_json:
        output.print_json({"name": name, "removed" if remove else "first": changed})
    elif changed:
        output.console().print("removed" if remove else "sent", style="green")
    elif remove:
        say(f"there is no signal {name!r}: nothing was changed")
    else:
        say(f"signal {name!r} was sent before, and the first one counts: nothing was changed")
    if not changed:
        raise typer.Exit(exit_codes.FAILED)


def send(
    job_id: JobId,
    topic: Annotated[str, typer.Argument(help="The topic that the job receives.", show_default=False)],
    value: Annotated[str, typer.Argument(metavar="[VALUE-JSON]", help="What the job gets, as JSON.")] = "null",
    database_url: DatabaseUrl = None,
    schema: Schema = None,
    as_json: Json = False,
) -> None:
    """Send a message to a queued or running job."""
    from supervisor.cli import output
    from supervisor.cli.common import connection, load
    from supervisor.control.signals import send_message

    given = _json("VALUE-JSON", value)
    settings = load(database_url=database_url, schema=schema)
    with connection(settings) as conn:
        send_message(conn, settings.schema_, job_id, topic, given)
    if as_json:
        output.print_json({"id": job_id, "topic": topic})
    else:
        output.console().print("sent", style="green")


def unreceived(
    limit: Annotated[int, typer.Option(min=1, max=100_000, help="The most rows.")] = 100,
    database_url: DatabaseUrl = None,
    schema: Schema = None,
    as_json: Json = False,
) -> None:
    """List the jobs that have ended without receiving all their messages. `jobs show` has the values."""
    from supervisor.cli import output
    from supervisor.cli.common import connection, load
    from supervisor.db.queries import messages as messages_sql

    settings = load(database_url=database_url, schema=schema)
    with connection(settings) as conn:
        found = messages_sql.unreceived(conn, settings.schema_, limit)
    if as_json:
        output.print_json({"unreceived": [one._asdict() for one in found]})
        return
    table = output.table("Unreceived messages", messages_sql.Unreceived._fields, right=("id", "messages"))
    for one in found:
        table.add_row(*(output.cell(str(field)) for field in one))
    output.console().print(table if found else "no ended job has left a message")


def hand_on(
    job_id: JobId,
    to: Annotated[int, typer.Argument(metavar="OTHER-ID", help="The job that gets them.", show_default=False)],
    database_url: DatabaseUrl = None,
    schema: Schema = None,
    as_json: Json = False,
) -> None:
    """Move the messages that an ended job has not received to a queued or running job."""
    from supervisor.cli import output
    from supervisor.cli.common import connection, load
    from supervisor.client.messages import hand_on_messages

    settings = load(database_url=database_url, schema=schema)
    with connection(settings) as conn:
        moved = hand_on_messages(conn, job_id, to, schema=settings.schema_)
    if as_json:
        output.print_json({"id": job_id, "to": to, "moved": moved})
    elif moved:
        output.console().print(f"{moved} handed on to job {to}", style="green")
    else:
        say(f"job {job_id} has left no message: nothing was changed")
    if not moved:
        raise typer.Exit(exit_codes.FAILED)


def answer(
    job_id: Annotated[int, typer.Argument(metavar="ID", help="The dead job.", show_default=False)],
    step: Annotated[
        str, typer.Argument(help="The step; if it was used several times, as in ship#2.", show_default=False)
    ],
    value: Annotated[
        str | None, typer.Option(metavar="JSON", help="The step has happened, and this is what it returned.")
    ] = None,
    again: Annotated[bool, typer.Option("--again", help="The step has not happened: run it again.")] = False,
    database_url: DatabaseUrl = None,
    schema: Schema = None,
    as_json: Json = False,
) -> None:
    """Say what became of a step that is in doubt, has failed or has no value, and retry its job."""
    from supervisor.cli import output
    from supervisor.cli.common import connection, load
    from supervisor.cli.jobs import no_such_job
    from supervisor.control.jobs import answer_step
    from supervisor.db.queries import operator as operator_sql

    if again == (value is not None):
        raise wrong_use("--value", "or --again: give one of the two")
    given = None if value is None else _json("--value", value)
    settings = load(database_url=database_url, schema=schema)
    with connection(settings) as conn:
        where = settings.schema_
        if again:
            answered = answer_step(conn, job_id, step, again=True, schema=where)
        else:
            answered = answer_step(conn, job_id, step, given, schema=where)
        row = None if answered else operator_sql.show_job(conn, where, job_id)
    if not answered and row is None:
        raise no_such_job(job_id, settings.schema_)
    if as_json:
        output.print_json({"id": job_id, "retried": answered})
    elif answered:
        output.console().print(f"job {job_id} put back", style="green")
    if row is not None:
        why = "has committed its transaction" if row["reason"] == "committed" else f"is {row['status']}, not dead"
        say(f"job {job_id} {why}: nothing was changed")
        raise typer.Exit(exit_codes.FAILED)


def _json(option: str, text: str) -> object:
    from supervisor.errors import InvalidJob
    from supervisor.model.payload import parse_json

    try:
        return parse_json(text, option)
    except InvalidJob as error:
        raise wrong_use(option, f"{error.reason}; a text needs quotes of its own: '\"yes\"'") from None

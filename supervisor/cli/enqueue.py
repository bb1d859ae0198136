"""`supervisor enqueue`: adds one job from a shell."""

import difflib
import sys
from collections.abc import Collection
from datetime import datetime
from typing import Annotated, Any, Literal

import typer

from supervisor.cli.options import DatabaseUrl, Json, Schema
from supervisor.runtime.durations import seconds


def point(text: str) -> datetime:
    """An ISO date and time as an aware datetime, local where no zone is given; raises ValueError."""
    try:
        at = datetime.fromisoformat(text.strip())
    except ValueError:
        raise ValueError("is not a time: write 2030-01-31T09:00:00+01:00, or without a zone for local time") from None
    return at if at.utcoffset() is not None else at.astimezone()


def header(text: str) -> tuple[str, str]:
    """`key=value`; raises ValueError."""
    key, equals, value = text.partition("=")
    if not equals or not key:
        raise ValueError("is not key=value")
    return key, value


def enqueue(
    kind: Annotated[
        str, typer.Argument(help="The job's kind: the name of its handler, such as email.welcome.", show_default=False)
    ],
    payload: Annotated[
        str,
        typer.Argument(
            metavar="[PAYLOAD-JSON]", help="The handler's arguments as a JSON object; - reads them from stdin."
        ),
    ] = "{}",
    queue: Annotated[str | None, typer.Option(help="The job's queue (default: the handler's).")] = None,
    priority: Annotated[
        int | None, typer.Option(help="-100 to 100; a smaller number runs sooner (default: the handler's).")
    ] = None,
    in_: Annotated[
        str | None,
        typer.Option("--in", metavar="LENGTH", help="Run the job after this time: 90 (seconds), 10s, 5m, 1h30m, 2d."),
    ] = None,
    at: Annotated[
        str | None, typer.Option(metavar="TIME", help="Run the job at this time: 2030-01-31T09:00:00+01:00.")
    ] = None,
    unique_key: Annotated[str | None, typer.Option(metavar="KEY", help="At most one job holds this key.")] = None,
    on_conflict: Annotated[
        Literal["skip", "replace", "raise"], typer.Option(help="What to do if another job holds the key.")
    ] = "skip",
    unique_for: Annotated[
        str | None,
        typer.Option(metavar="LENGTH", help="Hold the key for this long after the enqueue, even if the job is done."),
    ] = None,
    unique_states: Annotated[
        list[str] | None,
        typer.Option("--unique-state", metavar="STATE", help="A state in which the job holds the key; repeatable."),
    ] = None,
    ordering_key: Annotated[
        str | None, typer.Option(metavar="KEY", help="Jobs with the same key run one at a time, in order.")
    ] = None,
    on_dead: Annotated[
        Literal["next", "hold"] | None,
        typer.Option(help="If this job is dead, run the next job of its ordering key, or hold them back."),
    ] = None,
    concurrency_key: Annotated[
        str | None, typer.Option(metavar="KEY", help="Jobs with the same key share a limit on how many run at once.")
    ] = None,
    concurrency_limit: Annotated[
        int | None, typer.Option(help="How many jobs of the concurrency key may run at once.")
    ] = None,
    rate_key: Annotated[
        str | None,
        typer.Option(metavar="KEY", help="Jobs with the same key share a limit on how many start in a period."),
    ] = None,
    rate_limit: Annotated[int | None, typer.Option(help="How many jobs of the rate key may start in a period.")] = None,
    rate_period: Annotated[str | None, typer.Option(metavar="LENGTH", help="The length of that period.")] = None,
    rate_cost: Annotated[
        int | None, typer.Option(help="How much of the rate limit this job uses up (default: 1).")
    ] = None,
    fair_key: Annotated[
        str | None, typer.Option(metavar="KEY", help="Jobs with different keys take turns in their queue.")
    ] = None,
    fair_weight: Annotated[
        int | None, typer.Option(help="How many turns the fair key gets while others get one (default: 1).")
    ] = None,
    after: Annotated[
        list[int] | None, typer.Option(metavar="ID", help="A job that must be done before this one starts; repeatable.")
    ] = None,
    after_failed: Annotated[
        Literal["hold", "cancel", "run"] | None,
        typer.Option(help="What to do if a job of --after is dead or cancelled."),
    ] = None,
    max_attempts: Annotated[
        int | None, typer.Option(help="The job is dead after this many failed attempts (default: the handler's).")
    ] = None,
    max_crashes: Annotated[
        int | None,
        typer.Option(
            help="The job is dead after this many crashes; with 0, no crash is retried (default: the handler's)."
        ),
    ] = None,
    timeout: Annotated[
        str | None, typer.Option(metavar="LENGTH", help="How long one run may take (default: the handler's).")
    ] = None,
    start_within: Annotated[
        str | None,
        typer.Option(metavar="LENGTH", help="Cancel the job if it has not started this long after it is due."),
    ] = None,
    headers: Annotated[
        list[str] | None,
        typer.Option("--header", metavar="KEY=VALUE", help="A header to store beside the payload; repeatable."),
    ] = None,
    database_url: DatabaseUrl = None,
    schema: Schema = None,
    as_json: Json = False,
) -> None:
    """Add one job."""
    from supervisor.cli import output
    from supervisor.cli.common import connection, load
    from supervisor.client.enqueueing import enqueue_many
    from supervisor.db.queries.kinds import declared
    from supervisor.db.queries.operator import refusals
    from supervisor.errors import InvalidJob
    from supervisor.model.new_job import NewJob

    options: dict[str, Any] = {
        "queue": queue,
        "priority": priority,
        "max_attempts": max_attempts,
        "max_crashes": max_crashes,
        "unique_key": unique_key,
        "unique_states": unique_states or None,
        "ordering_key": ordering_key,
        "on_dead": on_dead,
        "concurrency_key": concurrency_key,
        "concurrency_limit": concurrency_limit,
        "rate_key": rate_key,
        "rate_limit": rate_limit,
        "rate_cost": rate_cost,
        "fair_key": fair_key,
        "fair_weight": fair_weight,
        "after": after or None,
        "after_failed": after_failed,
    }
    for name, field, text, read in (
        ("--in", "in_", in_, seconds),
        ("--at", "run_at", at, point),
        ("--timeout", "timeout", timeout, seconds),
        ("--start-within", "start_within", start_within, seconds),
        ("--unique-for", "unique_for", unique_for, seconds),
        ("--rate-period", "rate_period", rate_period, seconds),
    ):
        if text is not None:
            options[field] = read_option(name, text, read)
    if headers:
        options["headers"] = dict(read_option("--header", text, header) for text in headers)
    payload = payload_text(payload)
    # Check the job before connecting: this reports a mistyped option even if the database cannot be reached.
    job = NewJob(kind, payload, **{name: value for name, value in options.items() if value is not None})
    settings = load(database_url=database_url, schema=schema)
    with connection(settings) as conn, refusals(settings.schema_), conn.transaction():
        try:
            [added] = enqueue_many(conn, [job], on_conflict=on_conflict, schema=settings.schema_)
        except InvalidJob as error:  # this command adds one job, so its error needs no index
            raise InvalidJob(error.field.removeprefix("jobs[0]."), error.reason) from None
        own, running = declared(conn, settings.schema_, kind)
    if as_json:
        where = queue or own.get("queue", job.queue)
        output.print_json({"id": added.id, "created": added.created, "kind": kind, "queue": where})
    elif added.created:
        output.console().print(f"job {added.id} enqueued", style="green")
    else:
        what = "was replaced if it had not started" if on_conflict == "replace" else "stays; no job was added"
        output.console().print(f"job {added.id} holds the unique key and {what}", style="yellow")
    if running and kind not in running:
        output.console(stderr=True).print(no_handler(kind, running), style="yellow")


def payload_text(argument: str) -> str:
    """The payload that an argument gives: itself, or for - the standard input."""
    from supervisor.errors import InvalidJob
    from supervisor.model.payload import json_text

    if argument != "-":
        return argument
    given = sys.stdin.buffer.read()
    if not given.strip():
        raise InvalidJob("payload", "standard input was empty; write {} for no arguments")
    return json_text(given)


def no_handler(kind: str, running: Collection[str]) -> str:
    """The warning about a job whose *kind* is not among *running*, the kinds of the running services."""
    meant = difflib.get_close_matches(kind, running, n=1)
    hint = f" Did you mean {meant[0]}?" if meant else ""
    return f"no running service has a handler for {kind}.{hint} The job waits until one has."


def read_option(name: str, text: str, read: Any) -> Any:
    """The value that *read* makes of *text*. A ValueError becomes an error of the option *name*."""
    from supervisor.cli.error_report import wrong_use

    try:
        return read(text)
    except (ValueError, OverflowError) as error:
        raise wrong_use(name, str(error)) from None
